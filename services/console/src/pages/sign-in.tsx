// The sign-in page. The session is stored in an HttpOnly cookie.

import { useLayoutEffect, useState } from "preact/hooks";
import { Brand } from "../components/navigation";
import { Loading } from "../components/page";
import { Command, Failure, useChange, useTitle } from "../components/parts";
import { ApiError, signIn } from "../lib/api";

const INVALID = new Error("This token is not valid. It may have expired or been revoked.");

interface SignInProps {
  /** The token of the link that was opened. It is tried at once. */
  linkToken: string | undefined;
  onSignedIn: () => void;
}

export function SignIn({ linkToken, onSignedIn }: SignInProps) {
  useTitle("Sign in");
  const [token, setToken] = useState("");
  const { busy, error, run } = useChange();
  const send = (secret: string) => run(() => signIn(secret.trim()).then(onSignedIn));
  useLayoutEffect(() => void (linkToken && send(linkToken)), []);
  const submit = (event: Event) => {
    event.preventDefault();
    void send(token);
  };
  if (linkToken && !token && !error) return <Loading />;
  return (
    <div class="sign-in-page">
      <Brand />
      <form class="surface" onSubmit={submit}>
        <h1>Sign in</h1>
        <p>
          Open the link that <code class="quoted">standfast dev</code> printed in its terminal when
          it started, or enter a token.
        </p>
        <label>
          Token
          <input
            type="password"
            required
            autocomplete="off"
            value={token}
            onInput={(event) => setToken(event.currentTarget.value)}
          />
        </label>
        <Failure
          error={error instanceof ApiError && error.problem.status === 401 ? INVALID : error}
        />
        <button type="submit" class="primary" disabled={busy}>
          Sign in
        </button>
      </form>
      <p class="quiet">An administrator can also create a token:</p>
      <Command text="standfast token create --role publisher --principal user:ana" />
    </div>
  );
}

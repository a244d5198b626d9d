// The sign-in page. The session is stored in an HttpOnly cookie.

import { useState } from "preact/hooks";
import { Brand } from "../components/navigation";
import { Command, Failure, useChange, useTitle } from "../components/parts";
import { ApiError, signIn } from "../lib/api";

const INVALID = new Error("This token is not valid. It may have expired or been revoked.");

export function SignIn({ onSignedIn }: { onSignedIn: () => void }) {
  useTitle("Sign in");
  const [token, setToken] = useState("");
  const { busy, error, run } = useChange();
  const submit = async (event: Event) => {
    event.preventDefault();
    if (await run(() => signIn(token.trim()))) onSignedIn();
  };
  return (
    <div class="sign-in-page">
      <Brand />
      <form class="surface" onSubmit={submit}>
        <h1>Sign in</h1>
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
      <p class="quiet">No token? An administrator can create one:</p>
      <Command text="standfast token create --role publisher --principal user:ana" />
    </div>
  );
}

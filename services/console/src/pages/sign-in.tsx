// The sign-in page. The session is stored in an HttpOnly cookie.

import { useState } from "preact/hooks";
import { Failure, useChange } from "../components/parts";
import { client, unwrap } from "../lib/api";

export function SignIn({ onSignedIn }: { onSignedIn: () => void }) {
  const [token, setToken] = useState("");
  const { busy, error, run } = useChange();
  const submit = async (event: Event) => {
    event.preventDefault();
    const headers = { Authorization: `Bearer ${token.trim()}` };
    if (await run(() => unwrap(client.POST("/v1/session", { headers })))) onSignedIn();
  };
  return (
    <form class="sign-in" onSubmit={submit}>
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
      <p class="quiet">
        An administrator can create a token with{" "}
        <code>standfast token create --role publisher --principal user:ana</code>
      </p>
      <Failure error={error} />
      <button type="submit" class="primary" disabled={busy}>
        Sign in
      </button>
    </form>
  );
}

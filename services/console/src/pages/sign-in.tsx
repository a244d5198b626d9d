// Signing in by a token. The browser keeps it where no script can read it.

import { useState } from "preact/hooks";
import { Failure, useChange } from "../components/parts";
import { answerOf, client } from "../lib/api";

export function SignIn({ onSignedIn }: { onSignedIn: () => void }) {
  const [token, setToken] = useState("");
  const { busy, error, run } = useChange();
  const submit = async (event: Event) => {
    event.preventDefault();
    const headers = { Authorization: `Bearer ${token.trim()}` };
    if (await run(() => answerOf(client.POST("/v1/session", { headers })))) onSignedIn();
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
        An admin makes one:{" "}
        <code>standfast token create --role publisher --principal user:ana</code>
      </p>
      <Failure error={error} />
      <button type="submit" class="primary" disabled={busy}>
        Sign in
      </button>
    </form>
  );
}

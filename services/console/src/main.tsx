// The shared styles come first, so that those of components override them.
import "./style.css";
import { render } from "preact";
import { App } from "./app";
import { BASE } from "./lib/base";

// A held Enter would press a button, and then confirm the form that the button has opened.
addEventListener("keydown", (event) => {
  const isText = event.target instanceof HTMLTextAreaElement;
  if (event.repeat && event.key === "Enter" && !isText) event.preventDefault();
});

const root = document.getElementById("app");
if (root && location.pathname === `${BASE}/approve`) {
  // Only this page needs the SDK's browser client.
  void import("./pages/approve").then(({ Approve }) => render(<Approve />, root));
} else if (root) render(<App />, root);

// The shared styles come first, so that those of components override them.
import "./style.css";
import { render } from "preact";
import { App } from "./app";
import { BASE } from "./lib/base";
import { Approve } from "./pages/approve";

// A held Enter would press a button, and then confirm the form that the button has opened.
addEventListener("keydown", (event) => {
  const isText = event.target instanceof HTMLTextAreaElement;
  if (event.repeat && event.key === "Enter" && !isText) event.preventDefault();
});

const root = document.getElementById("app");
if (root) render(location.pathname === `${BASE}/approve` ? <Approve /> : <App />, root);

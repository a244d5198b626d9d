// The shared styles come first, so that those of components override them.
import "./style.css";
import { render } from "preact";
import { App } from "./app";
import { BASE } from "./lib/base";
import { Approve } from "./pages/approve";

const root = document.getElementById("app");
if (root) render(location.pathname === `${BASE}/approve` ? <Approve /> : <App />, root);

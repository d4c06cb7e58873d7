import { effect } from "@preact/signals";
import { render } from "preact";
import { stayConnected } from "./live/connection";
import { startRouter } from "./router/location";
import { hasSession, startSession } from "./session/session";
import { App } from "./shell/App";
import { startTheme } from "./shell/theme";

startTheme();
startRouter();
startSession();
// The stream starts together with the request for the account, not after it.
effect(() => {
  const stop = new AbortController();
  if (hasSession.value) queueMicrotask(() => stayConnected(stop.signal));
  return () => stop.abort();
});
render(<App />, document.getElementById("app") ?? document.body);

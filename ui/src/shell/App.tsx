import { useEffect, useErrorBoundary, useRef } from "preact/hooks";
import { closeDialog, DialogHost } from "@/components/Dialog";
import { Loading, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Toasts } from "@/components/Toasts";
import { capitalize, messageOf } from "@/lib/format";
import { routes } from "@/pages/routes";
import { pathname } from "@/router/location";
import { Routes } from "@/router/Routes";
import { Entrance } from "@/session/Entrance";
import { Setup } from "@/session/Setup";
import { SignIn } from "@/session/SignIn";
import { account, hasSession, sessionError } from "@/session/session";
import { Banner } from "./Banner";
import { handleShortcut } from "./keyboard";
import { Sidebar } from "./Sidebar";

export function App() {
  if (pathname.value === "/setup") return <Setup />;
  if (!hasSession.value) return <SignIn />;
  if (account.value) return <Shell />;
  if (!sessionError.value) return <Loading />;
  return (
    <Entrance title="Waiting for the cluster">
      <Notice tone="bad">{capitalize(sessionError.value)}</Notice>
      <p class="muted">This page continues by itself as soon as the manager responds.</p>
    </Entrance>
  );
}

function Shell() {
  const main = useRef<HTMLElement>(null);
  useEffect(() => {
    addEventListener("keydown", handleShortcut);
    addEventListener("popstate", closeDialog);
    return () => {
      removeEventListener("keydown", handleShortcut);
      removeEventListener("popstate", closeDialog);
    };
  }, []);
  return (
    <div class="shell">
      <button type="button" class="button skip" onClick={() => main.current?.focus()}>
        Skip to the content
      </button>
      <Sidebar />
      <main ref={main} tabIndex={-1}>
        <Banner />
        <Content />
        <Toasts />
      </main>
      <DialogHost />
    </div>
  );
}

/** A page that fails to render leaves the navigation usable. */
function Content() {
  const [error, reset] = useErrorBoundary((cause) => console.error(cause));
  useEffect(() => error && reset(), [pathname.value]);
  if (!error) return <Routes routes={routes} />;
  return (
    <Page title="This page could not be shown">
      <Notice tone="bad">{messageOf(error)}</Notice>
    </Page>
  );
}

import { useEffect, useState } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { SignInOptions } from "@/api/wire";
import { Button } from "@/components/Button";
import { Command } from "@/components/Code";
import { Field } from "@/components/Field";
import { Notice } from "@/components/Notice";
import { capitalize, messageOf } from "@/lib/format";
import { navigate, pathname } from "@/router/location";
import { Entrance, useAttempt } from "./Entrance";
import { leaveForProvider, returnFromProvider } from "./oidc";
import { signIn } from "./session";

export function SignIn() {
  const options = useResource<SignInOptions>("/signin/v1");
  const { isBusy, error, attempt } = useAttempt();
  const [form, setForm] = useState({ Provider: "", Username: "", Password: "", Code: "" });
  const [needsCode, setNeedsCode] = useState(false);
  useEffect(() => {
    setNeedsCode(false);
    setForm((old) => ({ ...old, Code: "" }));
  }, [form.Username]);
  const bind = (name: keyof typeof form) => ({
    value: form[name],
    onChange: (value: string) => setForm((old) => ({ ...old, [name]: value })),
  });
  const providers = (type: string) =>
    (options.data?.Providers ?? []).filter(({ Type }) => Type === type).map(({ Name }) => Name);

  useEffect(() => {
    if (pathname.value !== "/oidc") return;
    const response = new URLSearchParams(location.search);
    navigate("/ui/", { replace: true });
    attempt(async () => navigate(await returnFromProvider(response), { replace: true }));
  }, []);
  useEffect(() => {
    const field = needsCode ? "one-time-code" : "username";
    document.querySelector<HTMLElement>(`[autocomplete=${field}]`)?.focus();
  }, [needsCode]);

  async function submit() {
    try {
      await signIn("session", { ...form, Username: form.Username.trim() });
    } catch (failure) {
      if (needsCode || !messageOf(failure).includes("TOTP code")) throw failure;
      setNeedsCode(true);
    }
  }

  const problem = error ?? options.error;
  return (
    <Entrance title="Sign in">
      {options.data?.NeedsSetup && (
        <>
          <Notice tone="busy" title="This cluster has no administrator yet">
            Run this command on a manager, and open the link that it prints.
          </Notice>
          <Command text="swarm web enable" />
        </>
      )}
      <form
        class="stack"
        onSubmit={(event) => {
          event.preventDefault();
          attempt(submit);
        }}
      >
        {providers("ldap").length > 0 && (
          <Field
            label="Directory"
            options={[["", "Swarm"], ...providers("ldap").map((name) => [name, name] as const)]}
            {...bind("Provider")}
          />
        )}
        <Field label="User name" autocomplete="username" required {...bind("Username")} />
        <Field
          label="Password"
          kind="password"
          autocomplete="current-password"
          required
          {...bind("Password")}
        />
        {needsCode && (
          <Field
            label="TOTP code"
            hint="The six digits in your authenticator app."
            autocomplete="one-time-code"
            required
            {...bind("Code")}
          />
        )}
        {problem && <Notice tone="bad">{capitalize(problem)}</Notice>}
        <Button submit kind="primary" busy={isBusy}>
          Sign in
        </Button>
      </form>
      {providers("oidc").map((name) => (
        <Button key={name} onClick={() => attempt(() => leaveForProvider(name))}>
          Continue with {name}
        </Button>
      ))}
    </Entrance>
  );
}

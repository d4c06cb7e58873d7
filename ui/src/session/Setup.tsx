import { useState } from "preact/hooks";
import { Button } from "@/components/Button";
import { Field } from "@/components/Field";
import { Notice } from "@/components/Notice";
import { capitalize } from "@/lib/format";
import { navigate } from "@/router/location";
import { Entrance, useAttempt } from "./Entrance";
import { signIn } from "./session";

/** The page of the one-time link. Its token is in the fragment, which no request contains. */
export function Setup() {
  const { isBusy, error, attempt } = useAttempt();
  const [Username, setUsername] = useState("admin");
  const [Password, setPassword] = useState("");
  const [repeated, setRepeated] = useState("");

  async function submit() {
    if (Password !== repeated) throw new Error("The passwords differ.");
    await signIn("setup", { Token: location.hash.slice(1), Username, Password });
    navigate("/ui/", { replace: true });
  }

  const secret = { kind: "password", autocomplete: "new-password", required: true } as const;
  return (
    <Entrance title="Welcome to Swarm">
      <p class="muted">Create the first administrator. This link works only once.</p>
      <form
        class="stack"
        onSubmit={(event) => {
          event.preventDefault();
          attempt(submit);
        }}
      >
        <Field
          label="User name"
          autocomplete="username"
          required
          value={Username}
          onChange={setUsername}
        />
        <Field label="Password" {...secret} value={Password} onChange={setPassword} />
        <Field label="Repeat the password" {...secret} value={repeated} onChange={setRepeated} />
        {error && <Notice tone="bad">{capitalize(error)}</Notice>}
        <Button submit kind="primary" busy={isBusy}>
          Create administrator
        </Button>
      </form>
    </Entrance>
  );
}

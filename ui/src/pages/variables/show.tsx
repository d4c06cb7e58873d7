import { post } from "@/api/client";
import type { Variable } from "@/api/wire";
import { openAction } from "@/components/action";
import { Code } from "@/components/Code";
import { cli } from "@/lib/command";
import { path } from "@/router/match";

/** Shows a generated variable, such as a first login. */
export function showVariable(stack: string, name: string): void {
  openAction({
    title: `Show ${name}`,
    verb: "Show",
    description: "The audit log records this.",
    command: () => cli("stack env show", stack, name),
    run: async () => {
      const query = { variable: name };
      const found = await post<Variable>(path`/stacks/v1/${stack}/variables/show`, undefined, {
        query,
      });
      return <Code text={found.Value} />;
    },
  });
}

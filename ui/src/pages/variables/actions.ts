import type { Variable } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { cli } from "@/lib/command";
import { lines, parsePairs } from "@/lib/pairs";
import { formatFileCommand, formatSetCommands } from "./commands";
import { generateSecret, parseVariables, type Scope, savePasted, saveVariables } from "./variables";

/** Without quotes, comments and references, which only a .env file has. */
const LITERAL_LINE = /^[\w.-]+=(?!\s)[^"'#$\\]*$/;
const LATER = "The change applies from the next deployment on.";

export const VARIABLES_FIELD: FieldSpec = {
  label: "Variables",
  kind: "lines",
  placeholder: "TITLE=Shop",
  hint: "Values for $NAME, written as in a .env file. They are kept with the stack, and whoever can deploy it can read them.",
};

export const SECRET_HINT =
  "A secret variable is never shown again. Use it as $NAME in a service's environment, command or health check, or let it feed a secret.";

export function setVariables(scope: Scope): void {
  openAction({
    title: "Set variables",
    verb: "Save",
    description: LATER,
    fields: { text: { ...VARIABLES_FIELD, required: true } },
    command: ({ text }) => {
      if (!lines(text).every((line) => LITERAL_LINE.test(line))) return formatFileCommand(scope);
      const pairs = Object.entries(parsePairs(text.trim() || "NAME=VALUE"));
      return formatSetCommands(
        scope,
        pairs.map(([Name, Value]) => ({ Name, Value, Secret: false })),
      ).join();
    },
    run: async ({ text }) => {
      const variables = await parseVariables(scope, text);
      await savePasted(scope, variables);
    },
  });
}

export function addSecret(scope: Scope, taken: readonly Variable[]): void {
  openAction({
    title: "Add a secret variable",
    verb: "Save",
    description: SECRET_HINT,
    fields: {
      name: { label: "Name", placeholder: "DB_PASSWORD", required: true },
      value: {
        label: "Value",
        kind: "lines",
        hint: "Leave it empty for a random one, which only the stack's services learn.",
      },
    },
    command: ({ name }) =>
      formatSetCommands(scope, [{ Name: name || "NAME", Value: "", Secret: true }]).join(),
    run: async ({ name, value }) => {
      const Name = name.trim();
      if (taken.some((variable) => variable.Name === Name))
        throw new Error(`The stack has the variable ${Name} already. Edit it under Variables.`);
      await saveVariables(scope, [{ Name, Value: value || generateSecret(), Secret: true }]);
    },
  });
}

export function editVariable(scope: Scope, variable: Variable): void {
  const { Name, Value, Secret } = variable;
  openAction({
    title: `Edit ${Name}`,
    verb: "Save",
    description: Secret ? `The present value cannot be shown, and is replaced. ${LATER}` : LATER,
    fields: { value: { label: "Value", kind: "lines", initial: Value, required: Secret } },
    command: ({ value }) => formatSetCommands(scope, [{ ...variable, Value: value }]).join(),
    run: async ({ value }) => {
      await saveVariables(scope, [{ Name, Value: value, Secret }]);
    },
  });
}

export function removeVariable(scope: Scope, { Name, Secret }: Variable, isUsed: boolean): void {
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    description: Secret ? `Its value cannot be recovered. ${LATER}` : LATER,
    affects: isUsed ? [`Stack ${scope.stack}, whose last deployment used it`] : [],
    command: () => cli("stack env rm", scope.previews && "--previews", scope.stack, Name),
    run: async () => {
      await saveVariables(scope, [], [Name]);
    },
  });
}

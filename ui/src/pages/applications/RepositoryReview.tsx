import type { NeededVariable, Review } from "@/api/wire";
import { Facts } from "@/components/Card";
import { Code } from "@/components/Code";
import { Field } from "@/components/Field";
import { Notice } from "@/components/Notice";
import { plural } from "@/lib/format";
import { type Answers, kindOf, VARIABLE_KINDS } from "./answers";
import type { Application } from "./application";

interface Form {
  answers: Answers;
  set: (name: string, value: string) => void;
}

interface Props extends Form {
  application: Application;
  review: Review;
}

const bind = ({ answers, set }: Form, name: string, initial = "") => ({
  value: answers[name] ?? initial,
  onChange: (value: string) => set(name, value),
});
const asOptions = (names: string[]) => names.map((name) => [name, name] as const);

/** What the cluster has found in a repository, with fields for what is left to decide. */
export function RepositoryReview(props: Props) {
  const { Commit, DeployKey, Problems, Warnings, Variables } = props.review;
  const optional = Variables.filter(({ Required }) => !Required);
  const ask = (variable: NeededVariable) => (
    <VariableFields key={variable.Name} {...props} variable={variable} />
  );
  return (
    <>
      {Problems.length > 0 && (
        <Notice tone="bad" title={plural(Problems.length, "problem")}>
          <Messages texts={Problems} />
        </Notice>
      )}
      {DeployKey && !Commit && (
        <Notice title="The repository needs this deploy key, with read access">
          <Code text={DeployKey} />
        </Notice>
      )}
      <Files {...props} />
      {Variables.length > 0 && <h3>Variables without a value</h3>}
      {Variables.filter(({ Required }) => Required).map(ask)}
      {optional.length > 0 && (
        <details open={optional.some(({ Example }) => Example)}>
          <summary>{optional.length} more, with a default or an example</summary>
          <div class="stack">{optional.map(ask)}</div>
        </details>
      )}
      {props.review.Services.length > 0 && <Services {...props} />}
      {Warnings.length > 0 && (
        <Notice tone="warn">
          <Messages texts={Warnings} />
        </Notice>
      )}
      {Problems.length > 0 && (
        <Field
          kind="checkbox"
          label="Create it despite the problems"
          hint="Nothing is deployed until a commit or a setting solves them."
          {...bind(props, "anyway")}
        />
      )}
    </>
  );
}

function Messages({ texts }: { texts: string[] }) {
  return (
    <ul>
      {texts.map((text) => (
        <li key={text}>{text}</li>
      ))}
    </ul>
  );
}

function Files(props: Props) {
  const { Files: files, Candidates, DevelopmentFiles } = props.review;
  const [main = "", ...merged] = files;
  const others = Candidates.filter((name) => !files.includes(name) && !/\.override\./.test(name));
  const hintOf = (name: string) =>
    DevelopmentFiles.includes(name)
      ? "A file with this name usually has settings for development."
      : undefined;
  return (
    <>
      {(others.length > 0 || hintOf(main)) && (
        <Field
          label="Compose file"
          hint={hintOf(main)}
          options={[[main, main || "None"], ...asOptions(others)]}
          {...bind(props, "file", main)}
        />
      )}
      {merged.map((name) => (
        <Field
          key={name}
          kind="checkbox"
          label={`Leave out ${name}`}
          hint={hintOf(name)}
          {...bind(props, `skip ${name}`)}
        />
      ))}
    </>
  );
}

function VariableFields(props: Form & { variable: NeededVariable }) {
  const { Name, Example } = props.variable;
  const kind = kindOf(props.variable, props.answers);
  const field = bind(props, `value ${Name}`);
  return (
    <div class="fields">
      <Field
        label={Name}
        {...(kind !== "plain" && { kind: "password", autocomplete: "new-password" })}
        placeholder={kind === "random" ? "A random one" : Example && `Such as ${Example}`}
        value={kind === "random" ? "" : field.value}
        onChange={(value) => {
          if (kind === "random") props.set(`kind ${Name}`, "secret");
          field.onChange(value);
        }}
      />
      <Field
        label={`Kind of ${Name}`}
        options={VARIABLE_KINDS}
        {...bind(props, `kind ${Name}`, kind)}
      />
    </div>
  );
}

function Services(props: Props) {
  const { application, review } = props;
  const described = review.Services.map(({ Name, Image, Ports, Routes }) => [
    Name,
    [
      Image ? `Image ${Image}` : "Built from the repository",
      ...Routes.map((route) => `Serves ${route}`),
      ...Ports.map((port) => `Opens port ${port}${port[0] === "*" ? " to everyone" : ""}`),
    ].join("\n"),
  ]);
  return (
    <>
      <h3>Services</h3>
      <Facts of={Object.fromEntries(described)} />
      {application.host.trim() && review.Services.length > 1 && (
        <Field
          label="Service for the host name"
          options={[["", "Automatic"], ...asOptions(review.Services.map(({ Name }) => Name))]}
          {...bind(props, "service", application.service)}
        />
      )}
    </>
  );
}

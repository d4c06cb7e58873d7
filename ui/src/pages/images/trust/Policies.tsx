import { Bug, Pencil, ShieldCheck, Signature } from "lucide-preact";
import type { Policy } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { denied } from "@/session/rights";
import { RemoveButton } from "../../common";
import { describePolicy, edit, limitSeverity, remove, requireSignature } from "./actions";
import { usePolicies } from "./api";

function Actions({ policy }: { policy: Policy }) {
  const name = `the ${policy.Kind} policy of ${policy.Collection}`;
  const reason = denied("trust.update", { Collection: policy.Authority });
  return (
    <>
      <Button
        kind="quiet"
        small
        icon={Pencil}
        label={`Edit ${name}`}
        denied={reason}
        onClick={() => edit(policy)}
      />
      <RemoveButton name={name} denied={reason} onClick={() => remove(policy)} />
    </>
  );
}

const COLUMNS: Column<Policy>[] = [
  { title: "Collection", wrap: true, value: (policy) => policy.Collection },
  { title: "Requires", wrap: true, value: describePolicy },
  {
    title: "Mode",
    width: "110px",
    optional: true,
    value: (policy) => (policy.WarnOnly ? "Only warns" : "Enforced"),
    cell: (policy) =>
      policy.WarnOnly ? <Badge tone="warn">Only warns</Badge> : <Badge tone="good">Enforced</Badge>,
  },
  {
    title: "Updated",
    width: "140px",
    optional: true,
    value: (policy) => Date.parse(policy.UpdatedAt),
    cell: (policy) => <Time at={policy.UpdatedAt} />,
  },
  { title: "Actions", width: "80px", cell: (policy) => <Actions policy={policy} /> },
];

export function Policies() {
  const reason = denied("trust.update");
  return (
    <Page
      title="Policies"
      subtitle="Which images may run. An image must satisfy the policies of its collection and of all above it."
      actions={
        <>
          <Button icon={Bug} denied={reason} onClick={() => limitSeverity()}>
            Limit severity
          </Button>
          <Button
            kind="primary"
            icon={Signature}
            denied={reason}
            onClick={() => requireSignature()}
          >
            Require signature
          </Button>
        </>
      }
    >
      <Loaded of={usePolicies()}>
        {(rows) => (
          <Table
            noun="policies"
            rows={rows}
            rowKey={(policy) => `${policy.Kind} ${policy.Collection}`}
            columns={COLUMNS}
            empty={
              <Empty
                icon={ShieldCheck}
                title="Any image may run"
                command="swarm trust require --key cosign.pub"
              >
                A policy admits only images that your key has signed, or that have no severe
                vulnerability.
              </Empty>
            }
          />
        )}
      </Loaded>
    </Page>
  );
}

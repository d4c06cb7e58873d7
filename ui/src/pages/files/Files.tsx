import { FileCog, KeyRound, Plus } from "lucide-preact";
import { STACK_LABEL } from "@/api/labels";
import { useResource } from "@/api/resource";
import type { StoredFile } from "@/api/wire";
import { Button } from "@/components/Button";
import { withCollectionField } from "@/components/collections";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { sortBy } from "@/lib/lists";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { RemoveButton } from "../common";
import { usedByColumn, useUses } from "../uses";
import { create, type FileKind, remove } from "./file";

const INTRODUCTIONS = {
  secret: "A secret gives a password or key to services as a file, and is stored encrypted.",
  config: "A config gives a file to services, without a new image.",
};

export const fileList = (kind: FileKind) =>
  function Files() {
    const files = useResource<StoredFile[]>(`/${kind}s`, { on: [kind] });
    const uses = useUses(kind);
    return (
      <Page
        title={capitalize(`${kind}s`)}
        actions={
          <Button
            kind="primary"
            icon={Plus}
            denied={denied(`${kind}.create`)}
            onClick={withCollectionField(`${kind}.create`, (field) => create(kind, field))}
          >
            Create {kind}
          </Button>
        }
      >
        <Loaded of={files}>
          {(rows) => (
            <Table
              noun={`${kind}s`}
              rows={sortBy(rows, (file) => file.Spec.Name)}
              rowKey={(file) => file.ID}
              empty={
                <Empty
                  icon={kind === "secret" ? KeyRound : FileCog}
                  title={`No ${kind}s yet`}
                  command={`swarm ${kind} create NAME FILE`}
                >
                  {INTRODUCTIONS[kind]}
                </Empty>
              }
              columns={[
                {
                  title: "Name",
                  value: (file) => file.Spec.Name,
                  cell: (file) => <a href={href`/${kind}s/${file.ID}`}>{file.Spec.Name}</a>,
                },
                usedByColumn(uses, (file: StoredFile) => file.ID),
                { title: "Version", width: "90px", value: (file) => file.ContentVersion ?? 1 },
                {
                  title: "Stack",
                  optional: true,
                  value: (file) => file.Spec.Labels?.[STACK_LABEL] ?? "",
                },
                { title: "Collection", optional: true, value: (file) => file.Collection ?? "/" },
                {
                  title: "Updated",
                  width: "140px",
                  optional: true,
                  value: (file) => Date.parse(file.UpdatedAt),
                  cell: (file) => <Time at={file.UpdatedAt} />,
                },
                {
                  title: "Actions",
                  width: "48px",
                  cell: (file) => (
                    <RemoveButton
                      name={file.Spec.Name}
                      denied={uses.refusal(file.ID)}
                      onClick={() => remove(kind, file)}
                    />
                  ),
                },
              ]}
            />
          )}
        </Loaded>
      </Page>
    );
  };

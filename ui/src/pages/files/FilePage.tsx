import { Pencil, Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { StoredFile } from "@/api/wire";
import { Labels } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Code } from "@/components/Code";
import { Time } from "@/components/Time";
import { decodeText } from "@/lib/base64";
import { capitalize } from "@/lib/format";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { RemoveButton } from "../common";
import { ObjectPage } from "../ObjectPage";
import { UsedBy, useUses } from "../uses";
import { type FileKind, remove, rollBack, update } from "./file";

function Content({ data = "" }: { data?: string }) {
  const text = decodeText(data);
  return (
    <Card title="Content">
      {text === undefined ? <p class="muted">Binary data.</p> : <Code text={text} />}
    </Card>
  );
}

export const filePage = (kind: FileKind) =>
  function FilePage({ params: { id = "", tab } }: PageProps) {
    const found = useResource<StoredFile>(path`/${kind}s/${id}`, { on: [kind] });
    // The address may have the name.
    const uses = useUses(kind, found.data?.ID ?? id);
    return (
      <ObjectPage
        of={found}
        list={[capitalize(`${kind}s`), `/ui/${kind}s`]}
        base={href`/${kind}s/${id}`}
        tab={tab}
        title={(file) => file.Spec.Name}
        actions={(file) => (
          <>
            <Button
              icon={Pencil}
              denied={uses.refusal(file.ID, "update")}
              onClick={() => update(kind, file)}
            >
              Update
            </Button>
            <Button
              icon={Undo2}
              denied={
                uses.refusal(file.ID, "update") ??
                (!file.ContentVersions?.some(({ Version }) => Version < file.ContentVersion) &&
                  "There is no earlier content.")
              }
              onClick={() => rollBack(kind, file)}
            >
              Roll back
            </Button>
            <RemoveButton denied={uses.refusal(file.ID)} onClick={() => remove(kind, file)} />
          </>
        )}
      >
        {(file) => (
          <>
            <div class="columns">
              <Card title={capitalize(kind)}>
                <Facts
                  of={{
                    Version: file.ContentVersion ?? 1,
                    Collection: file.Collection ?? "/",
                    Labels: <Labels of={file.Spec.Labels} />,
                    Created: <Time at={file.CreatedAt} />,
                    Updated: <Time at={file.UpdatedAt} />,
                    ID: <code>{file.ID}</code>,
                  }}
                />
              </Card>
              <UsedBy uses={uses} id={file.ID} />
            </div>
            {kind === "config" && <Content data={file.Spec.Data} />}
          </>
        )}
      </ObjectPage>
    );
  };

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
import { denied } from "@/session/rights";
import { RemoveButton, ServiceLinks } from "../common";
import { ObjectPage } from "../ObjectPage";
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
    return (
      <ObjectPage
        of={useResource<StoredFile>(path`/${kind}s/${id}`, {
          on: [kind, "stack"],
          query: { usedBy: true },
        })}
        list={[capitalize(`${kind}s`), `/ui/${kind}s`]}
        base={href`/${kind}s/${id}`}
        tab={tab}
        title={(file) => file.Spec.Name}
        actions={(file) => (
          <>
            <Button
              icon={Pencil}
              denied={denied(`${kind}.update`, file)}
              onClick={() => update(kind, file)}
            >
              Update
            </Button>
            <Button
              icon={Undo2}
              denied={
                denied(`${kind}.update`, file) ??
                (!file.ContentVersions?.some(({ Version }) => Version < file.ContentVersion) &&
                  "There is no earlier content.")
              }
              onClick={() => rollBack(kind, file)}
            >
              Roll back
            </Button>
            <RemoveButton
              denied={denied(`${kind}.remove`, file)}
              onClick={() => remove(kind, file)}
            />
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
              <Card title="Used by">
                <ServiceLinks empty="No service uses it." names={file.UsedBy ?? []} />
              </Card>
            </div>
            {kind === "config" && <Content data={file.Spec.Data} />}
          </>
        )}
      </ObjectPage>
    );
  };

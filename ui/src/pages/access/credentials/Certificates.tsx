import { Download, FileKey } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Client } from "@/api/wire";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Table } from "@/components/Table";
import type { AccountRow } from "../data";
import { createBundle, isOwn, revokeCertificate } from "./actions";
import { lifeColumns } from "./columns";

const nameOf = ({ Name }: Client) => Name;

export function Certificates({ owner }: { owner: AccountRow }) {
  return (
    <Loaded of={useResource<Client[]>("/clients/v1", { on: ["access"] })}>
      {(certificates) => (
        <Table
          title="Client bundles and contexts"
          noun="certificates"
          prefix="certificates-"
          rows={certificates.filter(({ User }) => User === owner.Name)}
          rowKey={(certificate) => certificate.ID}
          toolbar={
            isOwn(owner) && (
              <Button small icon={Download} onClick={() => createBundle(owner)}>
                Download bundle
              </Button>
            )
          }
          columns={[
            { title: "Name", value: nameOf },
            {
              title: "Issued by",
              optional: true,
              value: ({ IsTrusted }) =>
                IsTrusted ? "The cluster’s CA" : "A replaced CA; no longer valid",
            },
            ...lifeColumns(nameOf, revokeCertificate),
          ]}
          empty={
            <Empty
              icon={FileKey}
              title="No certificates"
              command={`swarm context login ${location.origin} --use`}
            >
              A bundle or a context lets docker and swarm on another machine use this cluster.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}

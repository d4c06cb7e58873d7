import { Trash2 } from "lucide-preact";
import type { Client, Token } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import type { Column } from "@/components/Table";
import { now, Time } from "@/components/Time";

/** The last columns of the tables of tokens and of certificates. */
export function lifeColumns<T extends Token | Client>(
  nameOf: (row: T) => string,
  revoke: (row: T) => void,
): Column<T>[] {
  return [
    {
      title: "Created",
      width: "140px",
      optional: true,
      value: (row) => Date.parse(row.CreatedAt),
      cell: (row) => <Time at={row.CreatedAt} />,
    },
    {
      title: "Expires",
      width: "120px",
      value: (row) => Date.parse(row.ExpiresAt),
      cell: (row) =>
        Date.parse(row.ExpiresAt) < now.value ? (
          <Badge tone="warn">Expired</Badge>
        ) : (
          <Time at={row.ExpiresAt} />
        ),
    },
    {
      title: "Actions",
      width: "48px",
      cell: (row) => (
        <Button
          kind="quiet"
          small
          icon={Trash2}
          label={`Revoke ${nameOf(row)}`}
          onClick={() => revoke(row)}
        />
      ),
    },
  ];
}

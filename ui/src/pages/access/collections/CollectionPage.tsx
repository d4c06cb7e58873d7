import { Star } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Collection } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { services } from "@/live/store";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { RemoveButton } from "../../common";
import { ObjectPage } from "../../ObjectPage";
import { ACCESS, useCollections } from "../data";
import { GrantsCard } from "../grants/GrantTable";
import { CollectionLink, EditButton } from "../parts";
import { descriptionOf, isWithin, parentOf } from "../rules";
import { edit, editDenied, makeDefault, remove, removeDenied } from "./actions";
import { isDefault, USAGE_CHANGES } from "./Collections";
import { LIMITS } from "./quota";
import { Usage } from "./Usage";

export function CollectionPage({ params: { path = "", tab } }: PageProps) {
  // The list lacks a user's private collection until its first use.
  const found = useResource<Collection>(
    `${ACCESS}/collections/${encodeURIComponent(path)}`,
    USAGE_CHANGES,
  );
  const collections = useCollections();
  const below = (collections.data ?? []).filter(
    ({ Path }) => Path !== path && parentOf(Path) === path,
  );
  return (
    <ObjectPage
      of={found}
      list={["Collections", "/ui/collections"]}
      base={href`/collections/${path}`}
      tab={tab}
      title={(row) => row.Path}
      badge={(row) => isDefault(row) && <Badge tone="busy">Your default</Badge>}
      actions={(row) => (
        <>
          {!isDefault(row) && (
            <Button icon={Star} onClick={() => makeDefault(row)}>
              Make default
            </Button>
          )}
          <EditButton denied={editDenied(row)} onClick={() => edit(row)} />
          <RemoveButton denied={removeDenied(row)} onClick={() => remove(row)} />
        </>
      )}
    >
      {(row) => (
        <>
          <div class="columns">
            <Card title="Collection">
              <Facts
                of={{
                  Description: descriptionOf(row),
                  Services: services.value.filter(({ Collection }) =>
                    isWithin(Collection || "/", path),
                  ).length,
                  "Below it": below.length > 0 && (
                    <span class="links">
                      {below.map(({ Path }) => (
                        <CollectionLink key={Path} path={Path} />
                      ))}
                    </span>
                  ),
                }}
              />
            </Card>
            <Card title="Quota">
              <Facts
                of={Object.fromEntries(
                  LIMITS.map((limit) => [
                    limit.label,
                    <Usage key={limit.label} collection={row} limit={limit} />,
                  ]),
                )}
              />
            </Card>
          </div>
          <GrantsCard
            select={(grants) => grants.filter(({ Collection }) => isWithin(path, Collection))}
            preset={{ collection: path }}
            hint="You see no grant on this collection or above it."
          />
        </>
      )}
    </ObjectPage>
  );
}

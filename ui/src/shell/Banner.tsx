import { Notice } from "@/components/Notice";
import { link, managerId, nodeName, nodes } from "@/live/store";

/** Says so while the page cannot be trusted to be up to date. */
export function Banner() {
  return (
    <div class="banner">
      {link.value === "lost" && (
        <Notice tone="bad" title="Connection lost">
          This page shows the last known state, and reconnects by itself.
          <OtherManagers />
        </Notice>
      )}
      {link.value === "no-quorum" && (
        <Notice tone="bad" title="No quorum">
          This manager cannot reach a majority of the managers. Tasks keep running, but nothing can
          be changed, and this page may be out of date. It recovers by itself.
        </Notice>
      )}
    </div>
  );
}

function OtherManagers() {
  const others = nodes.value.filter(
    (node) => node.ManagerStatus?.Addr && node.ID !== managerId.value,
  );
  if (!others.length) return null;
  return (
    <>
      {" Other managers:"}
      {others.map(({ ID, ManagerStatus }) => {
        const host = ManagerStatus?.Addr?.replace(/:\d+$/, "");
        return (
          <span key={ID}>
            {" "}
            <a href={`https://${host}:${location.port || 443}${location.pathname}`}>
              {nodeName(ID)}
            </a>
          </span>
        );
      })}
    </>
  );
}

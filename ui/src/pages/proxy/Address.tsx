import { shortUrl } from "@/lib/format";

/** A link to a route, unless its host is a wildcard. */
export function Address({ url }: { url: string }) {
  if (url.includes("*")) return <>{shortUrl(url)}</>;
  return (
    <a href={url} target="_blank" rel="noreferrer">
      {shortUrl(url)}
    </a>
  );
}

/** The first of some addresses, for the cell of a table. */
export function AddressLinks({ urls: [first, ...others] }: { urls: readonly string[] }) {
  if (!first) return null;
  return (
    <>
      <Address url={first} />
      {others.length > 0 && <small> +{others.length}</small>}
    </>
  );
}

import type { ComponentType } from "preact";
import { Empty } from "@/components/Empty";
import { Page } from "@/components/Page";
import { pathname } from "./location";
import { matchPath, type Params } from "./match";

export interface PageProps {
  params: Params;
}

export interface Route {
  /** A pattern of `matchPath`, without the prefix /ui. The first route that matches is shown. */
  path: string;
  page: ComponentType<PageProps>;
}

export function Routes({ routes }: { routes: readonly Route[] }) {
  for (const route of routes) {
    const params = matchPath(route.path, pathname.value);
    if (!params) continue;
    // The key gives another object a fresh page, and keeps the page between the tabs of one object.
    return <route.page key={JSON.stringify({ ...params, tab: undefined })} params={params} />;
  }
  return (
    <Page title="Page not found">
      <Empty title="There is no page at this address">
        <a href="/ui/">Go to the overview</a>
      </Empty>
    </Page>
  );
}

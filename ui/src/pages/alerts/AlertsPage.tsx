import { Page } from "@/components/Page";
import type { PageProps } from "@/router/Routes";
import { adminOnly, denied } from "@/session/rights";
import { AlertList } from "./AlertList";
import { Channels } from "./Channels";
import { AlertSettings } from "./Settings";
import { Silences } from "./Silences";

export function AlertsPage({ params: { tab } }: PageProps) {
  return (
    <Page
      title="Alerts"
      tabs={[
        ["Alerts", "/ui/alerts"],
        ["Silences", "/ui/alerts/silences"],
        !denied("channel.list") && ["Channels", "/ui/alerts/channels"],
        !adminOnly() && ["Settings", "/ui/alerts/settings"],
      ]}
    >
      {!tab && <AlertList />}
      {tab === "silences" && <Silences />}
      {tab === "channels" && <Channels />}
      {tab === "settings" && <AlertSettings />}
    </Page>
  );
}

import { CalendarClock, CloudDownload, Upload } from "lucide-preact";
import type { DatabaseStatus } from "@/api/wire";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Loaded } from "@/components/Notice";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { bytes, grouped } from "@/lib/format";
import { durationText } from "@/lib/units";
import { adminOnly } from "@/session/rights";
import { useDatabase } from "./data";
import { DatabaseNotice } from "./notices";
import { downloadNow, schedule, upload } from "./updates";

function Status({ database }: { database: DatabaseStatus }) {
  const { IntervalSeconds } = database;
  return (
    <Card
      title="Advisory database"
      actions={
        <>
          <Button
            small
            icon={CalendarClock}
            denied={adminOnly()}
            onClick={() => schedule(database)}
          >
            Schedule
          </Button>
          <Button small icon={Upload} denied={adminOnly()} onClick={() => upload(database)}>
            Upload
          </Button>
          <Button
            small
            icon={CloudDownload}
            denied={adminOnly()}
            onClick={() => downloadNow(database)}
          >
            Download now
          </Button>
        </>
      }
    >
      <Facts
        of={{
          Advisories: `${grouped(database.Advisories)} (${bytes(database.Size)})`,
          Imported: <Time at={database.UpdatedAt} />,
          "Newest advisory": <Time at={database.NewestAdvisoryAt} />,
          Downloads: IntervalSeconds ? `Every ${durationText(IntervalSeconds)}` : "Not scheduled",
          "Next download": database.NextUpdateAt && <Time at={database.NextUpdateAt} />,
          Archives: <small>{database.URLs.join("\n")}</small>,
        }}
      />
    </Card>
  );
}

export function Advisories() {
  return (
    <Loaded of={useDatabase()}>
      {(database) => (
        <>
          <DatabaseNotice database={database} />
          <Status database={database} />
          {database.Advisories > 0 && (
            <Table
              title="Ecosystems"
              noun="ecosystems"
              rows={Object.entries(database.Ecosystems)}
              rowKey={([name]) => name}
              columns={[
                { title: "Ecosystem", value: ([name]) => name },
                {
                  title: "Advisories",
                  value: ([, count]) => count,
                  cell: ([, count]) => grouped(count),
                },
              ]}
              empty={null}
            />
          )}
        </>
      )}
    </Loaded>
  );
}

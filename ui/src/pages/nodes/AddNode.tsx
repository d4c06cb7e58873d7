import { useState } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { Swarm } from "@/api/wire";
import { Button } from "@/components/Button";
import { Command } from "@/components/Code";
import { closeDialog, Dialog } from "@/components/Dialog";
import { Field } from "@/components/Field";
import { Loaded, Notice } from "@/components/Notice";
import { cli } from "@/lib/command";
import { managerId, nodeName, nodes, nodesById } from "@/live/store";

export function AddNode() {
  const swarm = useResource<Swarm>("/swarm", { isCached: false });
  const [role, setRole] = useState("Worker");
  const [known] = useState(nodesById.value);
  const joined = nodes.value.filter(({ ID }) => !known?.has(ID));
  const address = nodesById.value?.get(managerId.value)?.ManagerStatus?.Addr ?? "MANAGER:2377";
  return (
    <Dialog title="Add a node">
      <div class="dialog-body">
        <Field
          label="Role"
          options={[
            ["Worker", "Worker: runs tasks"],
            ["Manager", "Manager: also keeps the cluster's state"],
          ]}
          hint={role === "Manager" ? "Keep the number of managers odd: 3, 5 or 7." : undefined}
          value={role}
          onChange={setRole}
        />
        <div class="field">
          <span class="caption">Install Swarm on the machine, and run there as root</span>
          <Loaded of={swarm}>
            {({ JoinTokens }) => (
              <Command
                text={cli("join --token", JoinTokens[role as keyof typeof JoinTokens], address)}
              />
            )}
          </Loaded>
          <small>Whoever has this token can join the cluster. Keep it secret.</small>
        </div>
        <div class="field">
          <span class="caption">A manager prints the same with</span>
          <Command text={cli("join-token", role.toLowerCase())} />
        </div>
        {joined.map(({ ID }) => (
          <Notice key={ID} tone="good">
            {nodeName(ID)} has joined.
          </Notice>
        ))}
      </div>
      <footer>
        <Button onClick={closeDialog}>Done</Button>
      </footer>
    </Dialog>
  );
}

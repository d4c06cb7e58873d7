import { Plus } from "lucide-preact";
import { withQuery } from "@/api/client";
import { Button } from "@/components/Button";
import { denied } from "@/session/rights";

export function NewApplicationButton({ from }: { from?: "image" }) {
  return (
    <Button
      kind="primary"
      icon={Plus}
      href={withQuery("/ui/stacks/-/application", { from })}
      denied={denied("stack.deploy")}
    >
      New application
    </Button>
  );
}

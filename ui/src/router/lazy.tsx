import { signal } from "@preact/signals";
import type { ComponentType } from "preact";
import { Loading, Notice } from "@/components/Notice";
import { messageOf } from "@/lib/format";

/** A component whose code is downloaded when it is first shown. */
export function lazy<P extends object>(load: () => Promise<ComponentType<P>>): ComponentType<P> {
  const state = signal<{ View?: ComponentType<P>; error?: string }>({});
  let isStarted = false;
  return (props) => {
    if (!isStarted) {
      isStarted = true;
      load().then(
        (View) => (state.value = { View }),
        (error) => (state.value = { error: messageOf(error) }),
      );
    }
    const { View, error } = state.value;
    if (View) return <View {...props} />;
    if (!error) return <Loading />;
    return (
      <Notice tone="bad" title="This part of the page could not be loaded">
        Reload the page; the cluster may have been upgraded. ({error})
      </Notice>
    );
  };
}

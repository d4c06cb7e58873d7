import { del, get, post } from "@/api/client";
import type { Repository, Tag } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { filledIn } from "@/components/initial";
import { Notice } from "@/components/Notice";
import { reportFailure } from "@/components/Toasts";
import { cli } from "@/lib/command";
import { changedValues } from "@/lib/edits";
import { navigate } from "@/router/location";
import { href, path } from "@/router/match";
import { denied } from "@/session/rights";
import { account } from "@/session/session";
import { leaveTo } from "../../common";
import { previewUsers } from "../../uses";
import { isAttachment, shortName } from "../names";
import { collectionChoice } from "../parts";
import { addressOf, REPOSITORIES } from "./api";
import { bodyOf, flagsOf, type Values, valuesOf } from "./settings";

const BASIC_FIELDS = {
  description: { label: "Description" },
  isPublic: {
    label: "Public",
    kind: "checkbox",
    hint: "Anybody who reaches this port can pull, without signing in.",
  },
  scanOnPush: { label: "Scan on push", kind: "checkbox" },
} satisfies Record<string, FieldSpec>;

const LIMIT_FIELDS = {
  immutable: {
    label: "Immutable tags",
    placeholder: "v*",
    hint: "Patterns of the tags that nobody can move or delete.",
  },
  keep: {
    label: "Retention rules",
    kind: "lines",
    placeholder: "tags=pr-*,last=10,age=30d",
    hint: "One on each line. Matching tags that no rule keeps are deleted.",
  },
  untagged: { label: "Keep images without a tag for", placeholder: "Forever; for example 7d" },
  quota: { label: "Quota", placeholder: "No limit; for example 10G" },
} satisfies Record<string, FieldSpec>;

export function repositoryDenied(action: string, repository: Repository): string | undefined {
  return repository.Collection
    ? denied(action, repository)
    : "You can only pull from this public repository.";
}

export function referenceOf({ Name }: Repository, { Tag, Digest }: Tag): string {
  return Tag ? `${Name}:${Tag}` : `${Name}@${Digest}`;
}

export const create = reportFailure(async () => {
  const collection = await collectionChoice("repo.create", "That of the owner");
  const empty = { description: "", isPublic: "", scanOnPush: "", collection: "" };
  openAction({
    title: "Create a repository",
    verb: "Create",
    fields: {
      name: {
        label: "Name",
        required: true,
        placeholder: `${account.value?.Name}/app`,
        hint: "OWNER/NAME, where the owner is you or one of your organizations.",
      },
      collection,
      ...BASIC_FIELDS,
    },
    command: ({ name, ...values }) =>
      cli("repo create", flagsOf(changedValues(empty, values)), name || "OWNER/NAME"),
    run: async ({ name, ...values }) => {
      const created = await post<Repository>(REPOSITORIES, { Name: name, ...bodyOf(values) });
      navigate(href`/repositories/${created.Name}`);
      return `Created ${created.Name} in ${created.Collection}.`;
    },
  });
});

export const edit = reportFailure(async (repository: Repository) => {
  const collections = await collectionChoice("repo.create");
  const { Name, Collection } = repository;
  const before = valuesOf(repository);
  const others = collections.options?.filter(([option]) => option !== Collection) ?? [];
  const collection: FieldSpec = { ...collections, options: [[Collection, Collection], ...others] };
  const deletes = ({ keep, untagged }: Partial<Values>) =>
    Boolean(keep?.trim() || untagged?.trim());
  openAction({
    title: `Settings of ${Name}`,
    verb: "Save",
    fields: filledIn({ collection, ...BASIC_FIELDS, ...LIMIT_FIELDS }, before),
    preview: (values) =>
      deletes(changedValues(before, values)) && (
        <Notice tone="warn">
          Within seconds, this deletes the images of {Name} that the rules do not keep. Immutable
          tags and images that services use stay.
        </Notice>
      ),
    command: (values) => cli("repo update", flagsOf(changedValues(before, values)), Name),
    run: async (values) => {
      await post(`${addressOf(Name)}/update`, bodyOf(changedValues(before, values)));
    },
  });
});

export const remove = reportFailure(async (repository: Repository) => {
  const { Name } = repository;
  const tags = await get<Tag[]>(`${addressOf(Name)}/tags`);
  const images = tags.filter(({ Tag }) => !isAttachment(Tag));
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    obstacle:
      tags.length > 0 && "It has images. Services keep running, but cannot pull them again.",
    affects: [
      `The repository ${Name}, with its webhooks and signatures`,
      ...images.map(
        (tag) =>
          shortName(referenceOf(repository, tag)) + (tag.IsDeployed ? ", which is deployed" : ""),
      ),
    ],
    command: () => cli("repo rm", Name),
    run: async () => {
      await del(addressOf(Name));
      leaveTo("/repositories");
    },
  });
});

export function removeTag(repository: Repository, tag: Tag, all: Tag[]): void {
  const name = referenceOf(repository, tag);
  const isLast = all.filter(({ Digest }) => Digest === tag.Digest).length === 1;
  openAction({
    title: `Delete ${shortName(name)}`,
    verb: "Delete",
    danger: true,
    affects: isLast
      ? [`The image ${shortName(name)}, with its signatures`]
      : [`The tag ${tag.Tag}; the image stays under its other tags`],
    preview: isLast ? previewUsers("image", tag.Digest) : undefined,
    command: () => cli("repo rmi", name),
    run: async () => {
      // The server has checked the name, whose slashes belong to this path.
      await del(`/v2/${repository.Name}${path`/manifests/${tag.Tag || tag.Digest}`}`);
    },
  });
}

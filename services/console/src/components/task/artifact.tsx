// An artifact's download link, with a preview for images and text.

import { useEffect, useState } from "preact/hooks";
import type { Schemas } from "../../lib/api";
import { withBase } from "../../lib/base";
import { fetchFromApi } from "../../lib/reveal";
import { bytes } from "../../lib/text";
import { Diff } from "../diff";
import { Failure } from "../parts";
import { Value } from "../value";

export const WORKSPACE_DIFF = "workspace.diff";
const IMAGE = /\.(avif|gif|jpe?g|png|webp)$/i;
const TEXT = /\.(csv|diff|html?|ini|json|log|md|patch|toml|tsv|txt|xml|ya?ml)$/i;
const SHOWN_MAX = 200_000;

export function Artifact({ artifact }: { artifact: Schemas["ArtifactView"] }) {
  const { name, url } = artifact;
  const isShown = IMAGE.test(name) || (TEXT.test(name) && artifact.bytes <= SHOWN_MAX);
  return (
    <details class="artifact" open={isShown}>
      <summary>
        {name} <small>{bytes(artifact.bytes)}</small>{" "}
        <a href={url} download={name.split("/").pop()}>
          Download
        </a>
      </summary>
      {IMAGE.test(name) && <img src={url} alt={name} />}
      {isShown && !IMAGE.test(name) && <FileContent key={artifact.sha256} artifact={artifact} />}
    </details>
  );
}

export function FileContent({ artifact: { name, url } }: { artifact: Schemas["ArtifactView"] }) {
  const [shown, setShown] = useState<preact.ComponentChild>("…");
  const [error, setError] = useState<Error>();
  useEffect(() => {
    const load = async () => {
      const response = await fetchFromApi(withBase(url));
      if (!response.ok) throw new Error(`The API responded with ${response.status}`);
      const text = await response.text();
      if (name === WORKSPACE_DIFF) return <Diff text={text} />;
      if (!/\.md$/i.test(name)) return <Value value={text} />;
      const { Markdown } = await import("../markdown");
      return <Markdown text={text} />;
    };
    load().then(setShown, setError);
  }, [url, name]);
  return error ? <Failure error={error} /> : <div class="file">{shown}</div>;
}

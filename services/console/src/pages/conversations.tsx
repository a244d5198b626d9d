// The conversations, most recently active first.

import { Age, EmptyState, Loading, PageHeading, ShowMore } from "../components/page";
import { Failure, State, Table, useTitle } from "../components/parts";
import { client, unwrap } from "../lib/api";
import { type ConversationView, conversationLink } from "../lib/conversations";
import { usePages } from "../lib/pages";

const COLUMNS = ["Key", "Function", "Status", "Latest turn", "Waiting", "Owner", "Last active"];

export function Conversations() {
  useTitle("Conversations");
  const { entries, error, showMore } = usePages("conversations", async (query) => {
    const page = await unwrap(client.GET("/v1/conversations", { params: { query } }));
    return { entries: page.conversations, next: page.next_cursor };
  });
  return (
    <>
      <PageHeading title="Conversations" />
      <Failure error={error} />
      {entries?.length === 0 && (
        <EmptyState glyph="conversations" title="No conversations">
          Open one with <code>standfast conversation send</code>.
        </EmptyState>
      )}
      {entries && entries.length > 0 && (
        <Table label="Conversations" columns={COLUMNS}>
          {entries.map((conversation) => (
            <Row key={conversationLink(conversation)} conversation={conversation} />
          ))}
        </Table>
      )}
      <ShowMore onClick={showMore} />
      {!entries && !error && <Loading />}
    </>
  );
}

function Row({ conversation }: { conversation: ConversationView }) {
  const { key, name, status, turn, waiting, owner, active_at } = conversation;
  return (
    <tr>
      <th scope="row">
        <a href={conversationLink(conversation)}>{key}</a>
      </th>
      <td>{name}</td>
      <td>
        <State name={status} />
      </td>
      <td>
        {turn?.number ?? "None"} {turn?.state && <State name={turn.state} />}
      </td>
      <td>{waiting}</td>
      <td>{owner}</td>
      <td>
        <Age at={active_at} now={Date.now()} suffix=" ago" />
      </td>
    </tr>
  );
}

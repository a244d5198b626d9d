// Addresses within the task page.

import { linkTo } from "../router";

export interface Place {
  tab?: string | undefined;
  /** The selected step. */
  step?: string | undefined;
  /** The child task that the selected step belongs to. */
  in?: string | undefined;
  /** The task to compare with. */
  with?: string | undefined;
}

export function taskLink(id: string, place: Place = {}): string {
  return linkTo(`/tasks/${id}`, { ...place });
}

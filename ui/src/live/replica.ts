// The page's copy of one kind of rows. Pure.

export class Replica<T extends { ID: string }> {
  private rows = new Map<string, T>();
  /** The snapshot of a new connection. The old rows stay on screen until it is complete. */
  private incoming: Map<string, T> | undefined;
  private isChanged = false;

  beginSnapshot(): void {
    this.incoming = new Map();
  }

  endSnapshot(): void {
    this.rows = this.incoming ?? this.rows;
    this.incoming = undefined;
    this.isChanged = true;
  }

  apply(put: readonly T[] = [], remove: readonly string[] = []): void {
    const rows = this.incoming ?? this.rows;
    for (const row of put) rows.set(row.ID, row);
    for (const id of remove) rows.delete(id);
    if (!this.incoming) this.isChanged = true;
  }

  /** Returns a copy of the rows if they have changed since the last call. */
  takeChanged(): ReadonlyMap<string, T> | undefined {
    if (!this.isChanged) return undefined;
    this.isChanged = false;
    return new Map(this.rows);
  }
}

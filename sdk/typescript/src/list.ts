interface Node<T> {
  value: T;
  previous?: Node<T>;
  next?: Node<T>;
}

/** An ordered set whose operations take constant time. A Set has no last element, and can be slow to find its first. */
export class List<T> {
  private readonly nodes = new Map<T, Node<T>>();
  private head?: Node<T>;
  private tail?: Node<T>;

  get size(): number {
    return this.nodes.size;
  }

  get first(): T | undefined {
    return this.head?.value;
  }

  get last(): T | undefined {
    return this.tail?.value;
  }

  /** Appends a value, which must not be in the list. */
  push(value: T): void {
    const node = { value, previous: this.tail, next: undefined };
    if (this.tail) this.tail.next = node;
    else this.head = node;
    this.tail = node;
    this.nodes.set(value, node);
  }

  /** Removes a value, and reports whether it was in the list. */
  delete(value: T): boolean {
    const node = this.nodes.get(value);
    if (!node) return false;
    if (node.previous) node.previous.next = node.next;
    else this.head = node.next;
    if (node.next) node.next.previous = node.previous;
    else this.tail = node.previous;
    return this.nodes.delete(value);
  }
}

// The types of the server's replies. Only `tsc` reads this file; the page does not load it.
//
// `ask` and `run` take the type of each reply from the name of its command, by the table below. A command
// that is not listed, or not written out at the call, has the type Reply, which the caller must narrow.
// The table is not checked at run time.

type ErrorReply = import('./assets/api.js').Failure;
type Bulk = Uint8Array;
type Reply = Bulk | string | number | bigint | null | ErrorReply | Reply[];

declare const FIELDS: unique symbol;
/** A RESP3 map with the fields of `T`. `plain` and `fieldsOf` turn it into an object. */
type MapReply<T> = [Reply, Reply][] & { [FIELDS]: T };

/** The result of `text`. */
type AsText<T> = T extends Bulk ? string : T;
/** The result of `plain`. */
type Plain<T> =
  T extends MapReply<infer F>
    ? { [Name in keyof F]: Plain<F[Name]> }
    : T extends unknown[]
      ? { [At in keyof T]: Plain<T[At]> }
      : AsText<T>;

type Listed<Name, Otherwise> = Name extends keyof ReplyTable ? ReplyTable[Name] : Otherwise;
type ReplyTo<C> = C extends readonly [infer Name extends string, infer Sub extends string, ...unknown[]]
  ? Listed<`${Name} ${Sub}`, Listed<Name, Reply>>
  : C extends readonly [infer Name, ...unknown[]]
    ? Listed<Name, Reply>
    : Reply;
/** The replies to a list of commands. Each may also be an `Else`. */
type Replies<C extends Command[], Else = never> = { [At in keyof C]: ReplyTo<C[At]> | Else };

/** The reply to each command, in the form in which the console calls it. */
interface ReplyTable {
  'ACL LIST': Bulk[];
  'ACL LOG': MapReply<
    Record<'username' | 'reason' | 'object' | 'client-info', Bulk> & Record<'age-seconds' | 'count', number>
  >[];
  'CLIENT LIST': string;
  'CLUSTER GETSLOTMIGRATIONS': MapReply<{ state: Bulk; slot_ranges: Bulk; target_node: Bulk; bytes_sent: number }>[];
  'CLUSTER NODES': string;
  'CLUSTER SLOT-STATS': [slot: number, MapReply<{ 'key-count': number }>][];
  'COMMAND DOCS': MapReply<Record<string, MapReply<{ arguments?: MapReply<ArgumentDoc>[] }>>>;
  'COMMAND LIST': Bulk[];
  'CONFIG GET': MapReply<Record<string, Bulk>>;
  EXISTS: number;
  'FT._LIST': (Bulk | string)[];
  'FT.SEARCH': MapReply<{ total_results: number; results: SearchResult[]; warning?: Bulk[] }>;
  GETRANGE: Bulk;
  HMGET: (Bulk | null)[];
  HTTL: number[];
  INFO: string;
  'JSON.OBJKEYS': (Bulk[] | null)[];
  'MEMORY PREFIXES': MapReply<
    Record<'keys' | 'visited' | 'complete', number> & Record<'prefixes' | 'largest', PrefixRow[]>
  >;
  'MEMORY USAGE': number | null;
  'PUBSUB CHANNELS': Bulk[];
  'PUBSUB NUMSUB': (Bulk | number | [Bulk, number])[];
  'RECORDER EVENTS': MapReply<ServerEvent>[];
  'RECORDER FINDINGS': MapReply<Finding>[];
  'RECORDER SAMPLES': MapReply<{ now: number; samples: SampleRow[] }>;
  'RECORDER SLOW': MapReply<SlowEntry & { args: Bulk[] }>[];
  'RECOVER LIST': MapReply<Deletion>[];
  STRLEN: number;
  STTL: number[];
  'TS.INFO': MapReply<Record<'firstTimestamp' | 'lastTimestamp', number | bigint>>;
  'TS.RANGE': SeriesRow[];
  TTL: number;
  TYPE: string;
  'XINFO GROUPS': MapReply<ConsumerGroup>[];
  XLEN: number;
}

type ScanReply = [cursor: Bulk, items: Bulk[]];
type PrefixRow = [pattern: Bulk, type: Bulk, keys: number, bytes: number];
type SeriesRow = [time: number | bigint, value: number];
type StreamRow = [id: Bulk, fields: Bulk[]];
type ArrayRow = [index: number | bigint, value: Bulk];
type ScoreRow = [member: Bulk, score: number];
type DirectiveRow = [name: Bulk, usual: Bulk, doc: Bulk, isFixed: number, isSecret: number];
type SearchResult = MapReply<{ id: Bulk; extra_attributes?: MapReply<Record<string, Bulk | null>> }>;
type SampleRow = [
  ...[time: number, ms: number, slowest: number, memory: number, clients: number, blocked: number, lag: number],
  ...[commands: number, writes: number, hits: number, misses: number],
  ...[netIn: number, netOut: number, evicted: number, errors: number],
  ...[buckets: number[], busy: number[]],
];

// The following maps are only read through `plain`, so they have the types of its result.

type SlowEntry = Caller & Record<'time' | 'usec' | 'waited-usec' | 'reply-bytes' | 'db', number>;
type SlowCall = SlowEntry & { words: Bulk[] };
type ConsumerGroup = { name: string; consumers: number; pending: number; lag: number | null };
type Consumer = { name: string; pending: number; idle: number };

interface ArgumentDoc {
  type: string;
  name: string;
  display_text?: string;
  token?: string;
  flags?: string[];
  arguments?: ArgumentDoc[];
}

interface IndexInfo {
  index_definition: { key_type: string; prefixes: string[] };
  attributes: { attribute: string; type: string }[];
  num_docs: number;
  indexing: number;
  percent_indexed: number;
  hash_indexing_failures: number;
  total_index_memory_sz_mb: number;
}
type Index = IndexInfo & { name: Word };

interface RecoveryJob {
  kind: string;
  state: 'running' | 'failed' | 'done';
  error: string;
  restored: number;
  kept: number;
  refused: number;
  patterns: [string, number][];
}

/** An element of a collection. */
type Row = Reply[];
/** Rows, and the cursor of the next page or null. */
type Page<R, Cursor> = [R[], Cursor | null];
type OrDecoded<T> = T extends Bulk ? T | Decoded : T;

/** The viewer and the editor of one type. `Raw` is the reply to `read`, and `Cells` a row after decoding. */
interface Collection<Raw = Reply, R = Row, Cursor = Word, Cells = { [At in keyof R]: OrDecoded<R[At]> }> {
  /** The command that counts the elements. */
  count?: string;
  /** Whether an element cannot be edited. */
  isAppendOnly?: boolean;
  /** The command that reads a page. */
  read(key: Bulk, cursor?: Cursor): Command;
  rows(reply: Raw, key: Bulk, cursor?: Cursor): Page<R, Cursor> | Promise<Page<R, Cursor>>;
  columns(): Column[];
  cells(row: Cells, page: R[]): Content[];
  /** The editor of a row, or of a new one. */
  form(key: Bulk, row?: R): Form;
  remove(key: Bulk, row: R): Command[];
  /** The check that a row is as it was read. */
  check?(key: Bulk, row: R): Check;
}

type HashRow = [field: Bulk, value: Bulk, ttl: number | null];
type SetRow = [member: Bulk, ttl: number | null];

interface Collections {
  [type: string]: Collection;
  hash: Collection<ScanReply, HashRow>;
  list: Collection<Bulk[], [index: number, value: Bulk], number>;
  set: Collection<ScanReply, SetRow>;
  zset: Collection<ScoreRow[], ScoreRow, number>;
  stream: Collection<StreamRow[], StreamRow, string, StreamRow>;
  array: Collection<ArrayRow[], ArrayRow>;
  'TSDB-TYPE': Collection<SeriesRow[], SeriesRow>;
  vectorset: Collection<Bulk[], [name: Bulk, attributes: Bulk | null], Bulk>;
}

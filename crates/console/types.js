// The types that the console's scripts share. Only `tsc` reads this file; the page does not load it.

/** @typedef {string | number | bigint | Uint8Array} Word An argument of a command. */
/** @typedef {Word[]} Command */
/** @typedef {Record<string, string>} Fields The fields of INFO, or of one of its lines. */
/** @typedef {string[]} Phrase A sentence of the server: its English text, its template, and the values. */

/** @typedef {Node | string | number | boolean | null | undefined | Contents} Content False, null and '' show nothing. */
/** @typedef {Content[]} Contents */
/**
 * The attributes, styles and listeners of an element.
 * @typedef {{ css?: Fields, [on: `on${string}`]: (event: Event) => unknown, [name: string]: unknown }} Props
 */
/** @typedef {string | string[]} Column A title, or a title and a class. */
/** @typedef {HTMLDivElement & { reload: () => Promise<void>, due: number }} Region */

/**
 * @typedef {object} State The state that all screens share. Times are Unix seconds.
 * @property {string} lang
 * @property {string} theme
 * @property {?{ user: string, label: string, changesUntil: number }} session `changesUntil` is by performance.now().
 * @property {string} screen
 * @property {URLSearchParams} query
 * @property {number} db
 * @property {number} span The seconds that the timeline shows.
 * @property {?number} cursor The time under the cursor; null while live.
 * @property {?[number, number]} selection The start and the end of the selected period.
 * @property {number} now The server's time at the last answer.
 * @property {boolean} isLost Whether the server has stopped answering.
 * @property {Sample[]} samples Oldest first.
 * @property {ServerEvent[]} events Newest first.
 * @property {?Finding[]} findings
 * @property {?Error} recorderFailure The refusal of RECORDER for this user.
 * @property {?string} refusal The error of the last poll, such as BUSY.
 * @property {Fields} info
 */

/** @typedef {{ user?: string, addr?: string, name?: string }} Caller The client that caused something. */
/** @typedef {Caller & { id: number, time: number, kind: string, text: Phrase }} ServerEvent */
/** @typedef {{ rule: string, severity: string, title: Phrase, detail: Phrase, link: string }} Finding */
/**
 * @typedef {object} DeletionFacts
 * @property {number} id
 * @property {number} keys
 * @property {number} memory The bytes that a recovery needs.
 * @property {'aof' | 'interrupted-aof' | 'snapshot' | 'none'} source
 * @property {string} directory The directory of the held files.
 * @property {Phrase} text
 * @property {?RecoveryJob} [job] The last preview or recovery.
 */
/** @typedef {DeletionFacts & Caller & Record<'time' | 'as-of' | 'held-until', number>} Deletion A row of RECOVER LIST. */

/** @typedef {'commands' | 'writes' | 'hits' | 'misses' | 'netIn' | 'netOut' | 'evicted' | 'errors'} Counter */
/**
 * @typedef {object} Levels The parts of a sample that are not counters.
 * @property {number} time The end of the period, in Unix seconds.
 * @property {number} ms The length of the period.
 * @property {number} slowest The longest command, in microseconds.
 * @property {number} memory In bytes.
 * @property {number} clients
 * @property {number} blocked
 * @property {number} lag The bytes that the slowest replica has not confirmed.
 * @property {number[]} buckets Commands by latency. Bucket i ends at 2^i microseconds.
 * @property {number[]} busy The busy milliseconds of each event loop.
 */
/** @typedef {Levels & Partial<Record<Counter, number>>} Sample */
/** @typedef {{ g: CanvasRenderingContext2D, width: number, height: number, x: (time: number) => number }} Pen */

/**
 * @typedef {object} Search A SCAN in progress.
 * @property {string} words The text of the search field.
 * @property {Map<string, Uint8Array>} found The keys, by their escaped names.
 * @property {number} visited
 * @property {boolean} wantsMore Whether the next reload continues the scan.
 * @property {string} [cursor]
 * @property {string} [owner] In a cluster, the other node that a key with exactly this name would be on.
 */
/**
 * @typedef {object} KeyTree The state of the tree of keys. A folder is known by its escaped prefix.
 * @property {Map<string, Search>} scans
 * @property {Set<string>} open
 * @property {Map<string, number>} lengths The number of entries that are shown.
 */
/** @typedef {{ prefix: ?string, type: string, search: ?Search, tree: KeyTree }} KeyFilter */
/**
 * @typedef {object} KeyGroup A row of MEMORY PREFIXES.
 * @property {Uint8Array} pattern
 * @property {string} prefix The pattern up to its first colon.
 * @property {Uint8Array} rest The pattern after the prefix.
 * @property {string} kind
 * @property {number} keys
 * @property {number} bytes
 */
/** @typedef {{ keys: number, visited: number, complete: boolean, groups: KeyGroup[], largest: KeyGroup[] }} Usage */
/** @typedef {{ prefix: string, groups: KeyGroup[], bytes: number }} PrefixGroup */
/** @typedef {{ x: number, y: number, width: number, height: number }} Box */
/** @typedef {(box: { prefix?: ?string, pattern?: Uint8Array }) => void} ChooseBox */
/** @typedef {(key: ?Uint8Array) => void} OnKey */

/** @typedef {[Command, Word | null | undefined]} Check A read of the key, and the reply that the user has seen. */
/**
 * Each command has the key as its first argument. `isOfKey` says that the writes act on the whole key.
 * @typedef {{ checks?: Check[], writes: Command[], isOfKey?: boolean }} Change
 */
/** @typedef {[Content, () => Change]} Form Fields, and the change that stores them. */
/** @typedef {(title: string, form: Form, action?: string) => Promise<boolean>} Edit Opens an editor of one key. */
/**
 * @typedef {object} JsonPart A value inside a JSON document.
 * @property {?JsonPart} parent
 * @property {string | number} name The member's name, or the element's index.
 * @property {string} path
 * @property {string} type `object`, `array` or `value`.
 * @property {number} count The number of members or elements, or the length of a large string.
 * @property {string} [source] The text, unless the part is large.
 */

/** @typedef {{ title?: string, brackets: string, items: Shape[][] }} Container An item is a value, or a name and a value. */
/** @typedef {string | Container} Shape */
/** @typedef {{ name: string, flags: number, fields: string[][], parent: JavaItem }} JavaClass */
/** @typedef {Shape | JavaClass | Uint8Array | null} JavaItem An item of a Java stream. */
/** @typedef {{ format: string, text: string, bytes: Uint8Array }} Decoded `bytes` is the value as it is stored. */
/** @typedef {{ bytes: number }} Budget The bytes that may still be decoded. */

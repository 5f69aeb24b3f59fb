/* A model of synchronous replication, for Spin 6.5. The rules are in docs/internals/sync.md.
   `cargo xtask ci model` runs all rows and mistakes below.

   RUN, in an empty directory, with the options of a row below in place of OPTIONS:

       spin OPTIONS -a sync.pml
       gcc -O2 -w -DSAFETY -DNOREDUCE -DMEMLIM=3500 -o pan pan.c
       ./pan -w24 -m100000            # good: "errors: 0", and no "Search not completed"
       spin OPTIONS -t -T sync.pml    # prints the steps of a counter-example

   For a shortest counter-example, compile with -DBFS and lower the bounds.

   THE WORLD. Any node may start an election at any time, which covers every elector, also the timer of
   group-peers. `restart` ends a candidacy or a term at any time, which covers stepping back. Any step may be late or
   never happen, which covers partitions, pauses and lost messages. Votes and acknowledgements
   still count after their sender has restarted. A node restarts with complete files any number of
   times, also all nodes together. It restarts empty WIPES times. A leader may remove any other
   member, dead or not, and add any node. Every entry, also a membership, stands for a write.

   With DIVERGE (rule 23), any node but a leader may lose its position, any number of times.
   With UNCLEAN (rule 24), nodes crash CRASHES times, and K of them may lose any suffix of their logs.
   With KEYS (rule 26), which implies READS, a read waits only for its shard and the term's first entry.
   These three options change the defaults to CHANGES=0 and WIPES=0. CRASHES is 1.

   With FOUND, a list of three nodes founds a group (rules 36 to 38). The model has these rules:
   F1. A founding needs the stored votes of all listed nodes. Without the operator's word, only a node
       that has no membership votes.
   F2. The founder takes the most advanced copy among the voters, and its first entry names that position.
   F3. The new group serves only after all listed nodes have stored its first entry. Otherwise a node that
       missed the founding could found an empty group, with an old vote and that of an emptied node.
   F4. A node with a membership follows another group only if it has not got past the position in that
       group's first entry, because its old group may have served again since the vote.

   WHAT MUST HOLD. All that leaders release lies on one history. A term has one leader. A new leader
   has all that was released in earlier terms. With READS: a leader that holds a lease has all that
   was released. With MOVE: a slot never has two owners, and loses no write.
   With KEYS: a read returns a committed value, and none older than was released before it ran.
   With FOUND: a group that serves has all that was released, unless all nodes have lost their files.
   With OPERATOR, too, that holds unless a quorum has lost them.

   SEARCHED EXHAUSTIVELY, without an error. The bounds count over a whole run. Term 1 is the
   first leader's. The defaults are K=1, NODES=3, TERMS=3, WRITES=1, CHANGES=2, WIPES=1.
   No row needs more than about a minute, or 1 GB.

       options                                                  states
       (none)                                                2,750,542
       -DWRITES=0 -DWIPES=2                                  3,273,053
       -DWRITES=0 -DCHANGES=3                                  980,637
       -DWRITES=0 -DTERMS=2 -DWIPES=2 -DCHANGES=4            1,035,509   two replacements
       -DTERMS=4 -DCHANGES=0                                   916,092
       -DTERMS=4 -DWRITES=0 -DWIPES=0                          241,459
       -DNODES=4 -DWRITES=0 -DWIPES=0                        1,133,957   a learner
       -DK=2 -DWRITES=0 -DWIPES=0 -DCHANGES=0                  199,755   five members
       -DK=2 -DWRITES=0 -DWIPES=0 -DTERMS=2                    423,816
       -DREADS -DWRITES=0                                      650,409   with leases
       -DCOPIES -DWRITES=0                                   1,254,174   see below
       -DMOVE                                                   82,096   rule 22
       -DDIVERGE -DCOPIES                                      108,675   rule 23
       -DDIVERGE -DWRITES=0 -DCHANGES=2 -DTERMS=2               11,983
       -DUNCLEAN -DWRITES=0 -DCHANGES=2                        686,307   rule 24
       -DUNCLEAN -DCRASHES=2                                   847,488
       -DDIVERGE -DUNCLEAN -DTERMS=2 -DCOPIES                  155,176
       -DDIVERGE -DUNCLEAN -DTERMS=2 -DCRASHES=2               266,958
       -DKEYS                                                   23,942   rule 26
       -DFOUND                                               3,101,351   rules F1 to F4, with WIPES=3
       -DFOUND -DOPERATOR -DWIPES=1 -DTERMS=4                1,171,997

   To keep these small, data that is not acknowledged arrives only as a candidate's copy, in `win`.
   That hides nothing, because a node with less data may do all that one with more may do.
   COPIES lets such data arrive at any time.

   PLANTED MISTAKES. -DMISTAKE=NAME removes one rule. All 41, listed below, give a
   counter-example. Add the options that stand on the mistake's first line.
   -DWITNESS must give one, too: a run in which the group fails over, replaces an emptied member and
   serves again. With -DMOVE the slot moves, and with -DFOUND a second group serves.

   Three mistakes show why rule 24 needs more than a flag in the vote:
   - ALL_OF_FEW. A and B are the members. A adds C, commits with C, and loses those entries in a crash.
     A and B then appear to be all members, but only C has the committed entries.
   - START_UNACKED. Both holders of a write crash without damage, then diverge. No vote names the write.
   - CLEAN_UNACKED. A node becomes clean by data that it has not acknowledged, then diverges.
     Its vote is clean, but names less than it acknowledged before the crash.

   NOT CHECKED. Progress: that a leader is ever found, and how the group gets on with Sentinel and
   the cluster (rules 12, 19, 20). Bootstrapping, and switching on and off (17, 18): a run begins with a
   bootstrapped group. Commit points and the paths of output (3, 4, 6, 7). Disks: damage other than a lost
   suffix of the log. Rule 24's timeout, after which a loss is allowed. Which commands change which shards (26).
   PSYNC's choice between a partial and a full sync. Clocks: a lease is assumed to end
   at the leader first. Gossip about slots. Anything beyond the bounds above. And the code. */

#define BY_OFFSET          1    /* positions are compared by offset alone, as in today's elections */
#define TERM_ON_CONNECT    2    /* a replica takes the new term at +CONTINUE, before it has the membership */
#define COUNT_LEARNERS     3    /* rule 1: nodes that are no members count */
#define ACK_AFTER_VOTE     4    /* rule 9: a node still acknowledges the old leader */
#define VOTE_TWICE         5    /* rule 9: a node votes twice in a term */
#define NO_CATCH_UP        6    /* rule 10: the candidate leads with the data that it has */
#define OLD_MEMBERSHIP     7    /* rule 11: votes are counted by the membership from before the copy */
#define OLDER_SNAPSHOT     8    /* rule 13: a member takes a snapshot that is older than its data */
#define VOTE_EMPTY         9    /* rule 14: a member votes in the middle of a full sync */
#define KEEP_ID           10    /* rule 15: a node restarts empty under its old ID */
#define FORGET_VOTE       11    /* rule 15: a vote is not on disk */
#define SWAP_AT_ONCE      12    /* rule 16: one membership both removes and adds */
#define CHANGE_EARLY      13    /* rule 16: a membership does not wait for the one before */
#define FIRST_UNCOMMITTED 14    /* rule 16: it waits, but not for the leader's first */
#define NO_LEASE          15    /* with -DREADS -DWRITES=0, rule 3: a leader answers reads without a lease */
#define VOTE_IN_LEASE     16    /* with -DREADS -DWRITES=0, rule 9: a node votes while its lease grant runs */
#define GIVE_UP           17    /* with -DMOVE: the source serves again after a time limit, as today */
#define GRANT_EARLY       18    /* with -DMOVE: the source grants before "leaving" is committed */
#define FORGET_REFUSAL    19    /* with -DMOVE: the target says no, but does not end the import */
#define ANSWER_EARLY      20    /* with -DMOVE: the target says yes before "taken" is committed */
#define VOTE_UNKNOWN      21    /* with -DDIVERGE -DCOPIES, rule 23: a vote names only the unknown position */
#define LOAD_BELOW_ACK    22    /* with -DDIVERGE -DCOPIES, rule 23: a diverged node loads any snapshot */
#define FORGET_ACK        23    /* with -DDIVERGE, rule 23: the acknowledged position is not on disk */
#define NO_OWN_ACK        24    /* with -DDIVERGE -DCOPIES,
                                   rule 23: a leader does not record its own acknowledgements */
#define STAY_COUNTED      25    /* with -DDIVERGE -DCOPIES,
                                   rule 23: a counted vote still counts after the candidate diverges */
#define COUNT_UNCLEAN     26    /* with -DUNCLEAN, rule 24: another node's unclean vote counts as clean */
#define OWN_VOTE_CLEAN    27    /* with -DUNCLEAN, rule 24: the candidate's unclean vote counts as clean */
#define CLEAN_BY_RESTART  28    /* with -DUNCLEAN, rule 24: a clean restart makes a node clean */
#define OLD_HEARTBEAT     29    /* with -DUNCLEAN, rule 24: a heartbeat from before the crash counts */
#define OLD_LEADER        30    /* with -DUNCLEAN, rule 24: a heartbeat of a lower term counts */
#define SKIP_UNCLEAN      31    /* with -DUNCLEAN -DTERMS=2 -DCRASHES=2,
                                   rule 24: the candidate reaches only the clean voters' positions */
#define ALL_OF_FEW        32    /* with -DUNCLEAN -DTERMS=2 -DWRITES=0 -DCHANGES=2,
                                   rule 24: the votes of all members suffice though there are only 2K */
#define START_UNACKED     33    /* with -DDIVERGE -DUNCLEAN -DTERMS=2 -DCRASHES=2 -DDAMAGED=0,
                                   rule 24: the position loaded after a crash does not count as acknowledged */
#define CLEAN_UNACKED     34    /* with -DDIVERGE -DUNCLEAN -DTERMS=2 -DCOPIES,
                                   rule 24: the position that makes a node clean does not count as acknowledged */
#define READ_INHERITED    35    /* with -DKEYS, rule 26: a read does not wait for the term's first entry */
#define UNMARKED_CHANGE   36    /* with -DKEYS, rule 26: a change, such as an expiry, does not mark its shard */
#define READ_UNLEASED     37    /* with -DKEYS, rule 26: a read of an untouched key needs no lease */
#define SERVE_EARLY       38    /* with -DFOUND, rule F3: a new group serves before all nodes have its first entry */
#define FOLLOW_FOREIGN    39    /* with -DFOUND, rule F4: a node leaves its group for any other with a higher term */
#define FOLLOW_AHEAD      40    /* with -DFOUND -DOPERATOR -DWIPES=1 -DTERMS=4,
                                   rule F4: a node of the predecessor follows, though it has got more data since its vote */
#define KEEP_OWN_DATA     41    /* with -DFOUND -DOPERATOR -DWIPES=1 -DTERMS=2,
                                   rule F2: the founder does not take the most advanced copy */

#ifndef MISTAKE
#define MISTAKE 0
#endif

#if !defined(MOVE) && !defined(FOUND)

#if defined(DIVERGE) || defined(UNCLEAN) || defined(KEYS)
#ifndef CHANGES
#define CHANGES 0
#endif
#ifndef WIPES
#define WIPES 0
#endif
#endif

#ifndef K
#define K 1                     /* min-sync-replicas */
#endif
#define FULL (2 * K + 1)
#ifndef NODES
#define NODES FULL              /* more than FULL: learners */
#endif
#ifndef TERMS
#define TERMS 3
#endif
#ifndef WRITES
#define WRITES 1
#endif
#ifndef CHANGES
#define CHANGES 2               /* memberships that add or remove a member */
#endif
#define LEN (TERMS + WRITES + CHANGES)
#ifndef WIPES
#define WIPES 1                 /* restarts without data; NODES + WIPES <= 8 */
#endif
#ifndef CRASHES
#define CRASHES 1               /* with UNCLEAN: unclean starts, with or without damage */
#endif
#ifndef DAMAGED
#define DAMAGED K               /* with UNCLEAN: nodes that ever lose entries in a crash */
#endif
#ifdef KEYS
#define READS
#endif

/* What the leader of a term has written. It stays after that leader has gone, so a candidate may
   copy it at any later time. A set of IDs is a bit mask. */
typedef Log {
    byte term[LEN + 1];         /* the term in which each entry was written */
    byte members[LEN + 1];      /* the members, by the newest membership up to each entry */
#ifdef KEYS
    byte changed[LEN + 1];      /* the last change to the observed shard, up to each entry */
#endif
    byte first, last            /* this term's first membership, and its last entry */
}
Log log[TERMS + 1];

typedef Node {
    byte id;
    byte current_term;
    byte term, size;            /* its data: the first `size` entries of log[term] */
    byte shown;                 /* the term that it reports: `term`, unless a mistake is planted */
    byte candidacy, votes, best; /* an election: its term, who voted, their highest position */
#ifdef DIVERGE
    byte acked;                 /* its highest acknowledged position */
#endif
#ifdef UNCLEAN
    byte clean_at;              /* the position that makes it clean; 0 if it is clean */
    byte unclean_votes;         /* the unclean ones among `votes` */
#endif
    bool leads;
    byte membership, commit;          /* a leader's newest membership, and its commit offset */
    byte acks[LEN + 1];         /* who has acknowledged each entry to this leader */
    byte lease                  /* whose answer to a heartbeat still counts for this leader */
}
Node node[NODES];

byte writes, changes, wipes;
#ifdef UNCLEAN
byte crashes, damaged;          /* a count, and a set of IDs */
#endif
#ifdef KEYS
/* One held read: its leader's ID, the entry whose value it returns, and its commit point. */
byte reader, read_entry, read_point;
bool read_is_stale;             /* a newer value was released before the read ran */
#endif
/* The longest log that clients have been told of. */
byte released_term = 1, released_size = 1;

byte n, m, t, k;                /* the choices of one step; zero between steps */
byte i, j, lent;                /* scratch, likewise */

#define ONES(s) (((s) & 1) + ((s) >> 1 & 1) + ((s) >> 2 & 1) + ((s) >> 3 & 1) + \
                 ((s) >> 4 & 1) + ((s) >> 5 & 1) + ((s) >> 6 & 1) + ((s) >> 7 & 1))
#define MEMBERS(x) log[node[x].term].members[node[x].size]
#define IS_QUORUM(s, members) (2 * ONES((s) & (MISTAKE == COUNT_LEARNERS -> 255 : members)) > ONES(members))
#define QUORUM(x, s) IS_QUORUM(s, MEMBERS(x))
#define ELECTORATE (MISTAKE == OLD_MEMBERSHIP && node[n].size -> MEMBERS(n) : log[m].members[k])
#define AT(term, size) ((term) * 16 + (size))
#define RANK(term, size) (MISTAKE == BY_OFFSET -> size : AT(term, size))
#define POSITION(x) RANK(node[x].shown, node[x].size)
/* Two logs that have the same term at an index are equal up to there. */
#define AGREES(t, index) (log[t].term[index] == log[released_term].term[index])
#define HAS_ALL_RELEASED(x) (node[x].size >= released_size && AGREES(node[x].term, released_size))

#define MAX(a, b) ((a) > (b) -> (a) : (b))

/* NAMED is the position in a node's vote. A candidate's position cannot end below FLOOR, so `best`
   omits votes up to there. */
#ifdef DIVERGE
#define NAMED(x) (MISTAKE == VOTE_UNKNOWN -> POSITION(x) : MAX(POSITION(x), node[x].acked))
#define FLOOR(x) (MISTAKE == STAY_COUNTED -> POSITION(x) : node[x].acked)
#define MAY_LOAD(x, position) (position >= node[x].acked || MISTAKE == LOAD_BELOW_ACK)
#define IS_DIVERGED(x) (node[x].size == 0 && node[x].acked)
#define RECORD_ACK(x, position) node[x].acked = MAX(node[x].acked, position)
#else
#define NAMED(x) POSITION(x)
#define FLOOR(x) POSITION(x)
#define MAY_LOAD(x, position) true
#define IS_DIVERGED(x) false
#define RECORD_ACK(x, position) skip
#endif

#define VOTES (node[n].votes | node[n].id)
#ifdef UNCLEAN
#define IS_UNCLEAN(x) (node[x].clean_at != 0)
#define UNCLEAN_VOTES (node[n].unclean_votes | (IS_UNCLEAN(n) && MISTAKE != OWN_VOTE_CLEAN -> node[n].id : 0))
#define ALL_VOTED ((ELECTORATE & ~VOTES) == 0 && (ONES(ELECTORATE) == FULL || MISTAKE == ALL_OF_FEW))
#define IS_ELECTED (IS_QUORUM(VOTES & ~UNCLEAN_VOTES, ELECTORATE) || ALL_VOTED)
#else
#define IS_UNCLEAN(x) false
#define IS_ELECTED IS_QUORUM(VOTES, ELECTORATE)
#endif

inline pick(v, low, high) { v = low; do :: v < high -> v++ :: break od; skip }

inline end_read() { reader = 0; read_entry = 0; read_point = 0; read_is_stale = false }

inline step_down(x) {
#ifdef KEYS
    if :: reader == node[x].id -> end_read() :: else fi;
#endif
    node[x].leads = false; node[x].membership = 0; node[x].commit = 0; node[x].lease = 0;
    for (j : 0 .. LEN) { node[x].acks[j] = 0 }
}

inline end_candidacy(x) {
#ifdef UNCLEAN
    node[x].unclean_votes = 0;
#endif
    node[x].candidacy = 0; node[x].votes = 0; node[x].best = 0
}

inline raise_term(x, to) {
    if :: to > node[x].current_term -> node[x].current_term = to; step_down(x) :: else fi;
    if :: node[x].candidacy <= node[x].current_term -> end_candidacy(x) :: else fi
}

/* Sets `lent` if some leader counts on node x for its lease. */
inline find_lease(x) {
    lent = false;
#if MISTAKE != VOTE_IN_LEASE
    for (j : 0 .. NODES - 1) { lent = lent || (node[j].lease & node[x].id) }
#endif
}

/* The leader releases all output that a majority has. */
inline release(x) {
    for (j : node[x].commit + 1 .. node[x].size) {
        if
        :: j >= log[node[x].term].first && QUORUM(x, node[x].acks[j] | node[x].id) ->
#if MISTAKE != NO_OWN_ACK
            RECORD_ACK(x, AT(node[x].term, j));
#endif
            node[x].commit = j
        :: else
        fi
    }
    for (j : 0 .. node[x].commit) { node[x].acks[j] = 0 }
    j = (node[x].commit < released_size -> node[x].commit : released_size);
    if
    :: !AGREES(node[x].term, j) -> assert(!WRITE_LOST)
    :: else
    fi;
    if
    :: node[x].commit > released_size -> released_term = node[x].term; released_size = node[x].commit
    :: else
    fi
}

inline append(x, who) {
    j = who;
    node[x].size++;
#ifdef KEYS
    log[node[x].term].changed[node[x].size] = log[node[x].term].changed[node[x].size - 1];
#endif
    log[node[x].term].last = node[x].size;
    log[node[x].term].term[node[x].size] = node[x].term;
    log[node[x].term].members[node[x].size] = j
}

inline load(x, from, to) { node[x].term = from; node[x].size = to; node[x].shown = from }

/* Node n gets k entries from leader m, by the stream or by a full sync, and acknowledges them. */
inline take() {
    t = node[m].term;
    if
    :: (t >= node[n].current_term || MISTAKE == ACK_AFTER_VOTE) && MAY_LOAD(n, AT(t, k)) &&
       (AT(t, k) >= AT(node[n].term, node[n].size) || MISTAKE == OLDER_SNAPSHOT) ->
        raise_term(n, t);
        load(n, t, k);
        RECORD_ACK(n, AT(t, k));
        for (j : log[t].first .. k) { node[m].acks[j] = node[m].acks[j] | node[n].id }
        release(m);
        if :: node[n].best <= FLOOR(n) -> node[n].best = 0 :: else fi
    :: else
    fi
}

/* Node n is a candidate in term t, and node m votes for it. */
inline vote() {
    find_lease(m);
    if
    :: n != m && !node[n].leads && t > node[n].current_term && !lent &&
       (t > node[m].current_term || MISTAKE == VOTE_TWICE && t == node[m].current_term) ->
        if :: node[n].candidacy != t -> end_candidacy(n); node[n].candidacy = t :: else fi;
        raise_term(m, t);
        node[n].votes = node[n].votes | node[m].id;
#if defined(UNCLEAN) && MISTAKE != COUNT_UNCLEAN
        if :: IS_UNCLEAN(m) -> node[n].unclean_votes = node[n].unclean_votes | node[m].id :: else fi;
#endif
        j = (MISTAKE == SKIP_UNCLEAN && IS_UNCLEAN(m) -> 0 : NAMED(m));
        if :: j > node[n].best && j > FLOOR(n) -> node[n].best = j :: else fi
    :: else
    fi
}

/* The position stands in for the acknowledgements that node n has forgotten. */
inline become_clean(position) {
#if MISTAKE != CLEAN_UNACKED
    RECORD_ACK(n, position);
#endif
    node[n].clean_at = 0
}

/* Candidate n copies k entries of term m, or keeps its own. Then it votes for itself and leads.
   Under most mistakes a term gets no second leader, so that they must show as a lost write. */
inline win() {
    find_lease(n);
    t = node[n].candidacy;
    if
    :: !lent && k > 0 && AT(m, k) >= AT(node[n].term, node[n].size) &&
       (RANK(m, k) >= node[n].best || node[n].best <= POSITION(n) || MISTAKE == NO_CATCH_UP) &&
       MAY_LOAD(n, AT(m, k)) && IS_ELECTED &&
       (log[t].last == 0 || MISTAKE == 0 || MISTAKE == VOTE_TWICE) ->
        load(n, m, k);
        if :: log[t].last != 0 -> assert(!TWO_LEADERS_IN_A_TERM) :: else fi;
        if :: MISTAKE == 0 && t > released_term && !HAS_ALL_RELEASED(n) -> assert(!LEADER_LACKS_A_WRITE) :: else fi;
        for (j : 1 .. k) { log[t].term[j] = log[m].term[j]; log[t].members[j] = log[m].members[j] }
#ifdef KEYS
        for (j : 1 .. k) { log[t].changed[j] = log[m].changed[j] }
#endif
#ifdef UNCLEAN
        if :: IS_UNCLEAN(n) -> become_clean(AT(m, k)) :: else fi;
#endif
        raise_term(n, t);
        load(n, t, k);
        append(n, MEMBERS(n));
        node[n].leads = true;
        log[t].first = node[n].size;
        node[n].membership = (MISTAKE == FIRST_UNCOMMITTED -> 0 : node[n].size)
    :: else
    fi
}

inline write() { append(n, MEMBERS(n)); writes++ }

/* Leader n removes the member with the k-th ID, or adds node m. */
inline change() {
    i = MEMBERS(n);
    if
    :: ONES(i) == FULL && (i & 1 << k) && node[n].id != 1 << k ->
        i = i & ~(1 << k);
        if :: MISTAKE == SWAP_AT_ONCE && !(MEMBERS(n) & node[m].id) -> i = i | node[m].id :: else fi
    :: ONES(i) < FULL -> i = i | node[m].id
    :: else
    fi;
    if
    :: i != MEMBERS(n) -> append(n, i); node[n].membership = node[n].size; changes++; release(n)
    :: else
    fi
}

/* Node n is demoted, gives up, or restarts with complete files. */
inline restart() {
    step_down(n); end_candidacy(n);
#if MISTAKE == FORGET_ACK
    if :: IS_DIVERGED(n) -> node[n].acked = 0 :: else fi;
#elif MISTAKE == CLEAN_BY_RESTART
    node[n].clean_at = 0;
#endif
    if :: MISTAKE == FORGET_VOTE -> node[n].current_term = node[n].term :: else fi
}

inline drop_data() { restart(); load(n, 0, 0) }

/* Node n restarts empty. A restart from old files is the same: `win` may begin with any data. */
inline wipe() {
    drop_data();
    node[n].current_term = 0;
#ifdef DIVERGE
    node[n].acked = 0;
#endif
#ifdef UNCLEAN
    node[n].clean_at = 0;
#endif
    if :: MISTAKE != KEEP_ID -> node[n].id = 1 << (NODES + wipes) :: else fi;
    wipes++
}

/* Node n crashes and keeps k entries. `clean_at` becomes the lowest position that a leader of at
   least its current term can name from now on. That covers every heartbeat, however late. */
inline crash() {
    restart();
    if :: k < node[n].size -> damaged = damaged | node[n].id :: else fi;
    t = log[node[n].term].term[k];
#ifdef DIVERGE
    /* Only a diverged node has its acknowledged position on disk. */
    if :: !IS_DIVERGED(n) -> node[n].acked = (MISTAKE == START_UNACKED -> 0 : AT(t, k)) :: else fi;
#endif
    load(n, t, k);
    t = node[n].current_term;
#if MISTAKE == OLD_LEADER
    for (j : 0 .. NODES - 1) { if :: node[j].leads && node[j].term < t -> t = node[j].term :: else fi }
#endif
    node[n].clean_at = AT(t, (MISTAKE == OLD_HEARTBEAT -> log[t].first : log[t].last));
    crashes++
}

/* Leader n reads a key of the observed shard. Only changes of its own term have marked the shard. */
inline read() {
    t = node[n].term;
    reader = node[n].id;
    read_entry = log[t].changed[node[n].size];
    j = log[released_term].changed[released_size];
    read_is_stale = (read_entry < j || !AGREES(t, j));
    if
    :: read_entry > log[t].first && MISTAKE != UNMARKED_CHANGE -> read_point = read_entry
    :: else -> read_point = (MISTAKE == READ_INHERITED -> 0 : log[t].first)
    fi
}

/* Node m answers a heartbeat of leader n. */
inline heartbeat() {
    if
    :: node[n].leads && n != m && node[n].term >= node[m].current_term ->
        raise_term(m, node[n].term);
        node[n].lease = node[n].lease | node[m].id
    :: else
    fi
}

inline end_step() {
#ifdef KEYS
    for (i : 0 .. NODES - 1) {
        if
        :: reader == node[i].id && node[i].commit >= read_point ->
            if :: read_is_stale -> assert(!STALE_READ) :: else fi;
            if :: read_entry > released_size || !AGREES(node[i].term, read_entry) -> assert(!UNCOMMITTED_READ) :: else fi;
            end_read()
        :: else
        fi
    }
#endif
#ifdef READS
    for (i : 0 .. NODES - 1) {
        if
        :: node[i].leads && node[i].commit > 0 && !HAS_ALL_RELEASED(i) &&
           (QUORUM(i, node[i].lease | node[i].id) || MISTAKE == NO_LEASE) -> assert(!STALE_READ)
        :: else
        fi
    }
#endif
#ifdef WITNESS
    j = 0;
    for (i : 0 .. FULL - 1) { j = j | node[i].id }
    if
    :: wipes == WIPES && released_term == TERMS && log[TERMS].members[released_size] == j -> assert(!GROUP_IS_WHOLE_AGAIN)
    :: else
    fi;
#endif
    n = 0; m = 0; t = 0; k = 0; i = 0; j = 0; lent = 0
}

/* The names of the failures, as pan prints them. */
byte WRITE_LOST = 1, STALE_READ = 1, TWO_LEADERS_IN_A_TERM = 1, LEADER_LACKS_A_WRITE = 1,
     UNCOMMITTED_READ = 1, GROUP_IS_WHOLE_AGAIN = 1;

#define STEP(name, action) d_step { printf(name); printf(" n=%d m=%d t=%d k=%d\n", n, m, t, k); action; end_step() }

active proctype group() {
    d_step {
        log[1].first = 1; log[1].last = 1; log[1].term[1] = 1; log[1].members[1] = (1 << FULL) - 1;
        for (i : 0 .. NODES - 1) { node[i].id = 1 << i }
        for (i : 0 .. FULL - 1) { node[i].current_term = 1; node[i].term = 1; node[i].shown = 1; node[i].size = 1 }
        for (i : 0 .. FULL - 1) { RECORD_ACK(i, AT(1, 1)) }
        node[0].leads = true; node[0].membership = 1; node[0].commit = 1; i = 0
    }
    do
    :: atomic {
        pick(n, 0, NODES - 1);
        if
        :: pick(m, 0, NODES - 1);
            if
            :: m != n && node[m].leads &&
               (node[m].commit < node[m].size || IS_DIVERGED(n) || IS_UNCLEAN(n) || MISTAKE == OLDER_SNAPSHOT) ->
                pick(k, log[node[m].term].first, node[m].size); STEP("take", take())
            :: m != n && !node[n].leads && node[n].current_term < TERMS ->
                pick(t, node[n].current_term + 1, TERMS); STEP("vote", vote())
            :: m == n -> STEP("restart", restart())
            :: else -> STEP("nothing", skip)
            fi
        :: node[n].candidacy ->
            pick(m, node[n].term, node[n].candidacy - 1); pick(k, log[m].first, log[m].last); STEP("win", win())
        :: node[n].leads && writes < WRITES -> STEP("write", write())
        :: node[n].leads && changes < CHANGES && (node[n].commit >= node[n].membership || MISTAKE == CHANGE_EARLY) ->
            if :: ONES(MEMBERS(n)) < FULL || MISTAKE == SWAP_AT_ONCE -> pick(m, 0, NODES - 1) :: else fi;
            if :: ONES(MEMBERS(n)) == FULL -> pick(k, 0, NODES + wipes - 1) :: else fi;
            STEP("change", change())
        :: wipes < WIPES -> STEP("wipe", wipe())
#ifdef READS
        :: node[n].leads -> pick(m, 0, NODES - 1); STEP("heartbeat", heartbeat())
        :: node[n].lease -> pick(k, 0, NODES + wipes - 1); STEP("lapse", node[n].lease = node[n].lease & ~(1 << k))
#endif
#ifdef DIVERGE
        /* A candidate keeps its votes. */
        :: !node[n].leads && node[n].size -> STEP("diverge", load(n, 0, 0))
#endif
#ifdef UNCLEAN
        :: crashes < CRASHES && node[n].current_term ->
            pick(k, (ONES(damaged | node[n].id) <= DAMAGED -> 0 : node[n].size), node[n].size); STEP("crash", crash())
        :: IS_UNCLEAN(n) && POSITION(n) >= node[n].clean_at ->
            STEP("clean", t = node[n].clean_at; become_clean(t))
#endif
#ifdef KEYS
        /* A plain `write` changes another shard. */
        :: node[n].leads && writes < WRITES ->
            STEP("write to the shard", write(); log[node[n].term].changed[node[n].size] = node[n].size)
        :: node[n].leads && !reader && (QUORUM(n, node[n].lease | node[n].id) || MISTAKE == READ_UNLEASED) ->
            STEP("read", read())
#endif
#ifdef COPIES
        :: !node[n].leads ->
            pick(t, node[n].term, TERMS); pick(k, log[t].first, log[t].last);
            STEP("copy", if :: k && AT(t, k) > POSITION(n) && MAY_LOAD(n, AT(t, k)) -> raise_term(n, t); load(n, t, k) :: else fi)
#endif
#if MISTAKE == VOTE_EMPTY
        /* Without the mistake a node is silent while it loads, so a full sync is one `take`. */
        :: !node[n].leads -> STEP("begin to load", drop_data())
#endif
#if MISTAKE == TERM_ON_CONNECT
        :: !node[n].leads && node[n].size > 0 ->
            pick(t, node[n].current_term, TERMS);
            STEP("connect", if :: log[t].term[node[n].size] == node[n].term -> node[n].shown = t; raise_term(n, t) :: else fi)
#endif
        fi
    }
    od
}

#elif defined(MOVE)

/* One slot moves between two groups. The first part shows that a group acts as one log whose
   uncommitted tail a failover may drop, so here it is only that. Data is a count of writes. */

#define MOVES  3
#define WRITES 3

mtype = { owns, leaving, absent };
typedef Shard { mtype slot; byte move, data }
/* What the leader has, and what is committed. */
Shard source, source_committed, target, target_committed;

byte moves;                     /* the number of the newest move */
byte exports, imports;          /* the move that each leader's link carries, or 0 */
byte sent, granted;             /* on its way to the target: data, and the move that it may take */
byte yes, no;                   /* on their way to the source: answers, by move */
byte released;                      /* acknowledged writes */

byte WRITE_LOST = 1, TWO_OWNERS = 1, SLOT_HAS_MOVED = 1;

inline copy(to, from) { to.slot = from.slot; to.move = from.move; to.data = from.data }

inline commit(committed, now) {
    copy(committed, now);
    if
    :: committed.slot == owns && committed.data < released -> assert(!WRITE_LOST)
    :: committed.slot == owns && committed.data >= released -> released = committed.data
    :: else
    fi;
    if :: source_committed.slot == owns && target_committed.slot == owns -> assert(!TWO_OWNERS) :: else fi;
#ifdef WITNESS
    if :: source_committed.slot == absent && target_committed.move == MOVES && released == WRITES -> assert(!SLOT_HAS_MOVED) :: else fi
#endif
}

active proctype shards() {
    d_step { source.slot = owns; source_committed.slot = owns; target.slot = absent; target_committed.slot = absent }
end:
    do
    :: d_step { source.slot == owns && source.data < WRITES -> source.data++ }
    :: d_step { target.slot == owns && target.data < WRITES -> target.data++ }
    :: d_step { commit(source_committed, source) }
    :: d_step { commit(target_committed, target) }
    /* A failover ends the link at that end, and may drop the tail. */
    :: d_step { exports = 0; copy(source, source_committed) }
    :: d_step { imports = 0; copy(target, target_committed) }
    :: exports = 0
    :: imports = 0
    :: d_step { source.slot == owns && target.slot == absent && moves < MOVES ->
                moves++; exports = moves; imports = moves; sent = 0; target.data = 0 }
    :: d_step { exports && !granted -> sent = source.data }
    :: d_step { imports && target.slot == absent -> target.data = sent }
    :: d_step { exports && source.slot == owns -> source.slot = leaving; source.move = exports }
    :: d_step { exports && source.slot == leaving && source.move == exports &&
                (source_committed.slot == leaving && source_committed.move == exports || MISTAKE == GRANT_EARLY) ->
                sent = source.data; granted = exports }
    :: d_step { imports && granted == imports && target.slot == absent ->
                target.data = sent; target.slot = owns; target.move = imports }
    /* The source asks for the outcome. */
    :: d_step { source.move && target.move != source.move && target.move == target_committed.move ->
                no = source.move;
                if :: imports == no && MISTAKE != FORGET_REFUSAL -> imports = 0 :: else fi }
    :: d_step { target_committed.move -> yes = target_committed.move }
    :: d_step { target.move && MISTAKE == ANSWER_EARLY -> yes = target.move }
    :: d_step { source.slot == leaving && yes == source.move -> source.slot = absent; source.data = 0 }
    :: d_step { source.slot == leaving && (no == source.move || MISTAKE == GIVE_UP) -> source.slot = owns; exports = 0 }
    :: d_step { source_committed.slot == absent && target_committed.slot == absent && target.slot == absent && released > 0 -> assert(!WRITE_LOST) }
    :: granted = 0
    od
}

#else /* FOUND */

/* Three listed nodes found a group, by the rules F1 to F4. The first part shows that a group acts as one log,
   so here a write commits in one step, and data is the set of its writes. A node votes for a founding only
   while it has no membership. With OPERATOR it always does, which covers `--group found` at any time, and
   `group-restart automatic`. */

#define NODES 3
#define ALL ((1 << NODES) - 1)
#ifndef GROUPS
#define GROUPS 2
#endif
#ifndef TERMS
#define TERMS 3
#endif
#ifndef WRITES
#define WRITES 1
#endif
#ifndef WIPES
#define WIPES 3                 /* NODES + WIPES <= 8 */
#endif

/* A set of nodes is a bit mask of their places in the list, and a set of IDs one of the IDs. */
typedef Node {
    byte id, current_term;
    byte group, term, data;     /* its data: the group, or 0 for none, the position's term, and the writes */
    byte candidacy, voters, ids; /* a founding: its term, and the nodes that have voted, with their IDs */
    byte best_term, best_data   /* the most advanced copy among them */
}
Node node[NODES];

typedef Group {
    byte members, term, data;
    byte leader;                /* the node that leads, as a set */
    byte stored;                /* the nodes that have ever acknowledged the first entry */
    byte from;                  /* the predecessor's position, which the first entry names; 0 for none */
    bool serves
}
Group group[GROUPS + 1];

byte groups, writes, wipes;
byte released;                  /* the writes that clients have been told of */
byte serving;                   /* the group that has last begun to serve */
byte emptied;                   /* the nodes that have lost their files, and have no serving group's data again */
byte n, m, t, g;                /* the choices of one step; zero between steps */

byte WRITE_LOST = 1, FOUNDED_AGAIN = 1;

#define ONES(s) (((s) & 1) + ((s) >> 1 & 1) + ((s) >> 2 & 1) + ((s) >> 3 & 1) + \
                 ((s) >> 4 & 1) + ((s) >> 5 & 1) + ((s) >> 6 & 1) + ((s) >> 7 & 1))
#define AT(term, data) ((term) * 16 + (data))
#define POSITION(x) AT(node[x].term, node[x].data)
#define LIVE_IDS (node[0].id | node[1].id | node[2].id)
#define IS_MEMBER(x) (node[x].group == g && (group[g].members & node[x].id))
#define LEADS(x) (group[g].leader == 1 << x)
/* Leader n and member m are a quorum of group g. */
#define IS_QUORUM (n != m && LEADS(n) && IS_MEMBER(n) && IS_MEMBER(m) && node[m].current_term <= group[g].term)
#ifdef OPERATOR
#define MAY_FOUND(x) true
#else
#define MAY_FOUND(x) (node[x].group == 0)
#endif

inline pick(v, low, high) { v = low; do :: v < high -> v++ :: break od; skip }

/* Node x stands and leads no longer. */
inline step_back(x) {
    node[x].candidacy = 0; node[x].voters = 0; node[x].ids = 0; node[x].best_term = 0; node[x].best_data = 0;
    if :: group[node[x].group].leader == 1 << x -> group[node[x].group].leader = 0 :: else fi
}

/* Node x gets all that the leader of group g has. */
inline load(x) {
    node[x].group = g; node[x].term = group[g].term; node[x].data = group[g].data;
    if :: node[x].current_term < group[g].term -> node[x].current_term = group[g].term :: else fi;
    group[g].stored = group[g].stored | 1 << x;
    if :: group[g].serves -> emptied = emptied & ~(1 << x) :: else fi
}

inline count_vote(x) {
    node[n].voters = node[n].voters | 1 << x;
    node[n].ids = node[n].ids | node[x].id;
    if
    :: POSITION(x) > AT(node[n].best_term, node[n].best_data) ->
        node[n].best_term = node[x].term; node[n].best_data = node[x].data
    :: else
    fi
}

/* Node m stores its vote for a founding by node n in term t. The vote counts however late it is used. */
inline vote() {
    if :: node[n].candidacy != t -> step_back(n); node[n].candidacy = t :: else fi;
    step_back(m);
    node[m].current_term = t;
    count_vote(m)
}

/* Node n votes for itself last, and writes the first entry. */
inline found() {
    count_vote(n);
    groups++;
    g = groups;
    group[g].members = node[n].ids;
    group[g].term = node[n].candidacy;
    group[g].from = AT(node[n].best_term, node[n].best_data);
    group[g].data = (MISTAKE == KEEP_OWN_DATA -> node[n].data : node[n].best_data);
    step_back(n);
    load(n);
    group[g].leader = 1 << n
}

#define HAS_NOT_MOVED_ON (POSITION(n) <= group[g].from || (MISTAKE == FOLLOW_AHEAD && group[g].from))
#define MAY_FOLLOW (node[n].group == 0 || (node[n].current_term <= group[g].term && \
                    (node[n].group == g || HAS_NOT_MOVED_ON || MISTAKE == FOLLOW_FOREIGN)))

inline check_data() { if :: released & ~group[g].data -> assert(!WRITE_LOST) :: else fi }

inline serve() {
    group[g].serves = true;
    load(n); load(m);
    check_data();
#ifdef WITNESS
    if :: serving && writes == WRITES -> assert(!FOUNDED_AGAIN) :: else fi;
#endif
    serving = g
}

inline write() {
    check_data();
    group[g].data = group[g].data | 1 << writes;
    released = released | 1 << writes;
    writes++;
    load(n); load(m)
}

/* The members n and m elect n, by the rules of the first part. */
inline elect() {
    step_back(n); step_back(m);
    group[g].term = t; group[g].leader = 1 << n;
    node[m].current_term = t;
    load(n)
}

/* Node n restarts empty. The guarantee may end with that. */
inline wipe() {
    step_back(n);
    node[n].id = 1 << (NODES + wipes);
    node[n].current_term = 0; node[n].group = 0; node[n].term = 0; node[n].data = 0;
    wipes++;
    emptied = emptied | 1 << n;
#ifdef OPERATOR
    if :: ONES(group[serving].members & LIVE_IDS) < 2 -> released = 0 :: else fi
#else
    if :: emptied == ALL -> released = 0 :: else fi
#endif
}

#define STEP(name, action) d_step { printf(name); printf(" n=%d m=%d t=%d g=%d\n", n, m, t, g); action; n = 0; m = 0; t = 0; g = 0 }

active proctype nodes() {
    d_step { node[0].id = 1; node[1].id = 2; node[2].id = 4 }
    do
    :: atomic {
        pick(n, 0, NODES - 1);
        pick(m, 0, NODES - 1);
        if
        :: n == m -> STEP("step back", step_back(n))
        :: n == m && wipes < WIPES -> STEP("wipe", wipe())
        :: n == m && groups < GROUPS && (node[n].voters | 1 << n) == ALL && MAY_FOUND(n) -> STEP("found", found())
        :: n != m && groups < GROUPS ->
            pick(t, 1, TERMS);
            STEP("vote", if :: t > node[n].current_term && t > node[m].current_term && MAY_FOUND(n) && MAY_FOUND(m) -> vote() :: else fi)
        :: n != m && node[m].group ->
            g = node[m].group;
            if
            :: LEADS(m) && MAY_FOLLOW -> STEP("follow", step_back(n); load(n))
            :: IS_QUORUM && !group[g].serves && (group[g].stored == ALL || MISTAKE == SERVE_EARLY) -> STEP("serve", serve())
            :: IS_QUORUM && group[g].serves && writes < WRITES -> STEP("write", write())
            :: IS_QUORUM && node[NODES - n - m].group == g ->
                t = NODES - n - m; STEP("replace a lost member", step_back(t); group[g].members = LIVE_IDS; load(m); load(t))
            :: IS_MEMBER(n) && IS_MEMBER(m) ->
                pick(t, 1, TERMS);
                STEP("elect", if :: t > node[n].current_term && t > node[m].current_term -> elect() :: else fi)
            :: else -> STEP("nothing", skip)
            fi
        :: else -> STEP("nothing", skip)
        fi
    }
    od
}

#endif

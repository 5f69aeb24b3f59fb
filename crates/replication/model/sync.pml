/* A model of synchronous replication, for Spin 6.5. The rules are in docs/internals/sync.md.
   `cargo xtask ci model` runs all rows and mistakes below.

   RUN, in an empty directory, with the options of a row below in place of OPTIONS:

       spin OPTIONS -a sync.pml
       gcc -O2 -w -DSAFETY -DNOREDUCE -DMEMLIM=3500 -o pan pan.c
       ./pan -w24 -m100000            # good: "errors: 0", and no "Search not completed"
       spin OPTIONS -t -T sync.pml    # prints the steps of a counter-example

   For a shortest counter-example, compile with -DBFS and lower the bounds.

   THE WORLD. Any node may start an election at any time, which covers every elector. Any step may be late or
   never happen, which covers partitions, pauses and lost messages. Votes and acknowledgements
   still count after their sender has restarted. A node restarts with complete files any number of
   times, also all nodes together. It restarts empty WIPES times. A leader may remove any other
   member, dead or not, and add any node. Every entry, also a membership, stands for a write.

   WHAT MUST HOLD. All that leaders release lies on one history. A term has one leader. A new leader
   has all that was released in earlier terms. With READS: a leader that holds a lease has all that
   was released. With MOVE: a slot never has two owners, and loses no write.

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

   To keep these small, data that is not acknowledged arrives only as a candidate's copy, in `win`.
   That hides nothing, because a node with less data may do all that one with more may do.
   COPIES lets such data arrive at any time.

   PLANTED MISTAKES. -DMISTAKE=NAME removes one rule. All twenty, listed below, give a
   counter-example within the default bounds. Add -DREADS -DWRITES=0, or -DMOVE, where it says so.
   -DWITNESS must give one, too: a run in which the group fails over, replaces an emptied member and
   serves again. With -DMOVE it is a run in which the slot moves.

   NOT CHECKED. Progress: that a leader is ever found, and how the group gets on with Sentinel and
   the cluster (rules 12, 19, 20). Bootstrapping, and switching on and off (17, 18): a run begins with a
   bootstrapped group. Commit points and the paths of output (3, 4, 6, 7). Disks: files are complete or gone,
   never torn. PSYNC's choice between a partial and a full sync. Clocks: a lease is assumed to end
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
#define NO_LEASE          15    /* with READS, rule 3: a leader answers reads without a lease */
#define VOTE_IN_LEASE     16    /* with READS, rule 9: a node votes while its lease grant runs */
#define GIVE_UP           17    /* with MOVE: the source serves again after a time limit, as today */
#define GRANT_EARLY       18    /* with MOVE: the source grants before "leaving" is committed */
#define FORGET_REFUSAL    19    /* with MOVE: the target says no, but does not end the import */
#define ANSWER_EARLY      20    /* with MOVE: the target says yes before "taken" is committed */

#ifndef MISTAKE
#define MISTAKE 0
#endif

#ifndef MOVE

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

/* What the leader of a term has written. It stays after that leader has gone, so a candidate may
   copy it at any later time. A set of IDs is a bit mask. */
typedef Log {
    byte term[LEN + 1];         /* the term in which each entry was written */
    byte members[LEN + 1];      /* the members, by the newest membership up to each entry */
    byte first, last            /* this term's first membership, and its last entry */
}
Log log[TERMS + 1];

typedef Node {
    byte id;
    byte current_term;
    byte term, size;            /* its data: the first `size` entries of log[term] */
    byte shown;                 /* the term that it reports: `term`, unless a mistake is planted */
    byte candidacy, votes, best; /* an election: its term, who voted, their highest position */
    bool leads;
    byte membership, commit;          /* a leader's newest membership, and its commit offset */
    byte acks[LEN + 1];         /* who has acknowledged each entry to this leader */
    byte lease                  /* whose answer to a heartbeat still counts for this leader */
}
Node node[NODES];

byte writes, changes, wipes;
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

inline pick(v, low, high) { v = low; do :: v < high -> v++ :: break od; skip }

inline step_down(x) {
    node[x].leads = false; node[x].membership = 0; node[x].commit = 0; node[x].lease = 0;
    for (j : 0 .. LEN) { node[x].acks[j] = 0 }
}

inline end_candidacy(x) { node[x].candidacy = 0; node[x].votes = 0; node[x].best = 0 }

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
    log[node[x].term].last = node[x].size;
    log[node[x].term].term[node[x].size] = node[x].term;
    log[node[x].term].members[node[x].size] = j
}

inline load(x, from, to) { node[x].term = from; node[x].size = to; node[x].shown = from }

/* Node n gets k entries from leader m, by the stream or by a full sync, and acknowledges them. */
inline take() {
    t = node[m].term;
    if
    :: (t >= node[n].current_term || MISTAKE == ACK_AFTER_VOTE) &&
       (AT(t, k) >= AT(node[n].term, node[n].size) || MISTAKE == OLDER_SNAPSHOT) ->
        raise_term(n, t);
        load(n, t, k);
        for (j : log[t].first .. k) { node[m].acks[j] = node[m].acks[j] | node[n].id }
        release(m);
        if :: node[n].best <= POSITION(n) -> node[n].best = 0 :: else fi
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
        if :: POSITION(m) > node[n].best && POSITION(m) > POSITION(n) -> node[n].best = POSITION(m) :: else fi
    :: else
    fi
}

/* Candidate n copies k entries of term m, or keeps its own. Then it votes for itself and leads.
   Under most mistakes a term gets no second leader, so that they must show as a lost write. */
inline win() {
    find_lease(n);
    t = node[n].candidacy;
    if
    :: !lent && k > 0 && AT(m, k) >= AT(node[n].term, node[n].size) &&
       (RANK(m, k) >= node[n].best || node[n].best <= POSITION(n) || MISTAKE == NO_CATCH_UP) &&
       IS_QUORUM(node[n].votes | node[n].id, ELECTORATE) &&
       (log[t].last == 0 || MISTAKE == 0 || MISTAKE == VOTE_TWICE) ->
        load(n, m, k);
        if :: log[t].last != 0 -> assert(!TWO_LEADERS_IN_A_TERM) :: else fi;
        if :: MISTAKE == 0 && t > released_term && !HAS_ALL_RELEASED(n) -> assert(!LEADER_LACKS_A_WRITE) :: else fi;
        for (j : 1 .. k) { log[t].term[j] = log[m].term[j]; log[t].members[j] = log[m].members[j] }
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
    if :: MISTAKE == FORGET_VOTE -> node[n].current_term = node[n].term :: else fi
}

inline drop_data() { restart(); load(n, 0, 0) }

/* Node n restarts empty. A restart from old files is the same: `win` may begin with any data. */
inline wipe() {
    drop_data();
    node[n].current_term = 0;
    if :: MISTAKE != KEEP_ID -> node[n].id = 1 << (NODES + wipes) :: else fi;
    wipes++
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
     GROUP_IS_WHOLE_AGAIN = 1;

#define STEP(name, action) d_step { printf(name); printf(" n=%d m=%d t=%d k=%d\n", n, m, t, k); action; end_step() }

active proctype group() {
    d_step {
        log[1].first = 1; log[1].last = 1; log[1].term[1] = 1; log[1].members[1] = (1 << FULL) - 1;
        for (i : 0 .. NODES - 1) { node[i].id = 1 << i }
        for (i : 0 .. FULL - 1) { node[i].current_term = 1; node[i].term = 1; node[i].shown = 1; node[i].size = 1 }
        node[0].leads = true; node[0].membership = 1; node[0].commit = 1; i = 0
    }
    do
    :: atomic {
        pick(n, 0, NODES - 1);
        if
        :: pick(m, 0, NODES - 1);
            if
            :: m != n && node[m].leads && (node[m].commit < node[m].size || MISTAKE == OLDER_SNAPSHOT) ->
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
#ifdef COPIES
        :: !node[n].leads ->
            pick(t, node[n].term, TERMS); pick(k, log[t].first, log[t].last);
            STEP("copy", if :: k && AT(t, k) > POSITION(n) -> raise_term(n, t); load(n, t, k) :: else fi)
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

#else /* MOVE */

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

#endif

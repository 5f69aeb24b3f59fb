//! The errors of the CLUSTER subcommands that change the cluster state.

/// The reason that a CLUSTER subcommand is refused. The text is the reply without its code `ERR`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the text of each error describes it")]
pub enum CommandError {
    // Arguments.
    #[error("syntax error")]
    Syntax,
    #[error("wrong number of arguments")]
    Arity,
    #[error("unknown subcommand or wrong number of arguments for '{0}'. Try CLUSTER HELP.")]
    UnknownSubcommand(String),
    #[error("value is not an integer or out of range")]
    NoInteger,
    #[error("Invalid or out of range slot")]
    InvalidSlot,
    #[error("Unknown node {0}")]
    UnknownNode(String),
    #[error("Unknown direction {0}")]
    UnknownDirection(String),

    // MEET, FORGET and RESET.
    #[error("Invalid TCP {kind} port specified: {word}")]
    Port { kind: &'static str, word: String },
    #[error("Invalid node address specified: {ip}:{port}")]
    Address { ip: String, port: u64 },
    #[error("I tried hard but I can't forget myself...")]
    ForgetMyself,
    #[error("Can't forget my master!")]
    ForgetPrimary,
    #[error("CLUSTER RESET can't be called with master nodes containing keys")]
    ResetWithKeys,

    // Adding, deleting and importing slots.
    #[error("Only a master can own slots. Please use CLUSTER REPLICATE or RESET first.")]
    SlotsOnReplica,
    #[error("start slot number {first} is greater than end slot number {last}")]
    ReversedRange { first: u16, last: u16 },
    #[error("Slot {slot} is already busy")]
    SlotBusy { slot: u16 },
    #[error("Slot {slot} is already unassigned")]
    SlotUnassigned { slot: u16 },
    #[error("Slot {slot} specified multiple times")]
    SlotRepeated { slot: u16 },
    #[error("DB must be empty to perform CLUSTER FLUSHSLOTS.")]
    FlushWithKeys,
    #[error("this node has become a replica")]
    Demoted,
    #[error("This node has not rejoined the cluster yet and cannot claim slots. Try again later.")]
    NotRejoined,

    // SETSLOT.
    #[error("Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP")]
    SetSlotUsage,
    #[error("Missing timeout value")]
    TimeoutMissing,
    #[error("timeout is negative")]
    TimeoutNegative,
    #[error("timeout is not an integer or out of range")]
    TimeoutInvalid,
    #[error("I don't know about node {0}")]
    UnknownPeer(String),
    #[error("Please use SETSLOT only with masters.")]
    SetSlotOnReplica,
    #[error("I'm not the owner of hash slot {slot}")]
    NotOwner { slot: u16 },
    #[error("I'm already the owner of hash slot {slot}")]
    AlreadyOwner { slot: u16 },
    #[error("Target node is myself")]
    TargetIsMyself,
    #[error("Target node is not a master")]
    TargetIsReplica,
    #[error(
        "Can't assign hashslot {slot} to a different node while I still hold keys for this hash \
         slot."
    )]
    SlotHasKeys { slot: u16 },

    // REPLICATE and FAILOVER.
    #[error("Can't replicate myself")]
    ReplicateMyself,
    #[error("I can only replicate a master, not a replica.")]
    ReplicateReplica,
    #[error("To set a master the node must be empty and without assigned slots.")]
    NotEmpty,
    #[error("REPLICAID names another node")]
    OtherSuccessor,
    #[error("You should send CLUSTER FAILOVER to a replica")]
    FailoverOnPrimary,
    #[error("I'm a replica but my master is unknown to me")]
    PrimaryUnknown,
    #[error("Master is down or failed, please use CLUSTER FAILOVER FORCE")]
    PrimaryDown,

    // SET-CONFIG-EPOCH.
    #[error("Invalid config epoch specified: {epoch}")]
    NegativeEpoch { epoch: i64 },
    #[error("The user can assign a config epoch only when the node does not know any other node.")]
    NotAlone,
    #[error("Node config epoch is already non-zero")]
    EpochAlreadySet,
}

//! The replies of SENTINEL, ROLE and INFO on `sentinel-port`.
//!
//! Each listed node appears twice: as the primary or a replica with its entry in `group-peers`, and as a
//! sentinel with its `sentinel-port`. The fields are those of a sentinel's replies that have a meaning here.
//!
//! **Invariant.** Only a leader that this node hears now is named. Without one, the node answers as a sentinel
//! that does not know the name, because every client then asks the next one. Some ignore the flag `s_down`.

use ochre_config::Settings;
use ochre_engine::actions::group;
use ochre_engine::engine::Engine;
use ochre_engine::version::OCHRE;
use ochre_replication::group::{Address, ListedNode, Profile, Stance, WITHHOLD_VOTES_MS};
use ochre_resp::Reply;

use super::commands::Outcome;

const NO_SUCH: &str = "ERR No such master with that name";
const NO_LEADER: &str = "ERR No such master with that name: this node hears no leader now";
const NO_QUORUM: &str = "NOQUORUM This node hears no leader now";
const UNKNOWN: &str = "ERR unknown subcommand of SENTINEL, or wrong number of arguments. This port only \
                       reports. For a hand-over, send FAILOVER to the primary";

/// Fields and values in order; a map in RESP3.
type Fields = Vec<(&'static str, String)>;

/// The node's view of its group, for one turn of the port's thread.
pub(super) struct View<'a> {
    pub(super) engine: &'a Engine,
    pub(super) settings: &'a Settings,
    /// The leader that this node hears.
    pub(super) leader: Option<Address>,
}

impl View<'_> {
    /// Runs the subcommand `word` of SENTINEL.
    pub(super) fn sentinel(&self, word: &[u8], args: &[&[u8]], reply: &mut Reply<'_>) -> Outcome {
        let is_ours = args == [self.settings.group_name.as_bytes()];

        match (&word.to_ascii_lowercase()[..], args) {
            (b"myid", []) => reply.bulk(self.own_id()),
            (b"masters" | b"primaries", []) => write_all(self.primary().as_slice(), reply),
            (b"get-master-addr-by-name" | b"get-primary-addr-by-name", [_]) => {
                write_address(self.leader.as_ref().filter(|_| is_ours), reply);
            }

            (
                b"master" | b"primary" | b"slaves" | b"replicas" | b"sentinels" | b"ckquorum",
                [_],
            ) if !is_ours => {
                return Err(NO_SUCH);
            }
            (b"master" | b"primary", [_]) => write(&self.primary().ok_or(NO_LEADER)?, reply),
            (b"slaves" | b"replicas", [_]) => write_all(&self.replicas(&self.nodes()), reply),
            (b"sentinels", [_]) => write_all(&sentinels(&self.nodes()), reply),
            (b"ckquorum", [_]) if self.leader.is_none() => return Err(NO_QUORUM),
            (b"ckquorum", [_]) => reply.status("OK The group has a leader, so it has a quorum"),
            _ => return Err(UNKNOWN),
        }
        Ok(())
    }

    /// Writes the reply to ROLE.
    pub(super) fn role(&self, reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk("sentinel");
        reply.array(1);
        reply.bulk(&self.settings.group_name);
    }

    /// Writes the reply to INFO. It is so short that it ignores the choice of sections.
    pub(super) fn info(&self, reply: &mut Reply<'_>) {
        let settings = self.settings;
        let mut lines = vec![
            "# Server".to_owned(),
            format!("redis_version:{}", settings.compat.redis_version()),
            format!("ochre_version:{OCHRE}"),
            "redis_mode:sentinel".to_owned(),
            format!("tcp_port:{}", settings.sentinel_port),
            String::new(),
            "# Sentinel".to_owned(),
            format!("sentinel_masters:{}", u8::from(self.leader.is_some())),
        ];

        if let Some(leader) = &self.leader {
            let nodes = self.nodes();
            lines.push(format!(
                "master0:name={},status=ok,address={leader},slaves={},sentinels={}",
                settings.group_name,
                self.replicas(&nodes).len(),
                sentinels(&nodes).len() + 1,
            ));
        }
        reply.verbatim(*b"txt", lines.join("\r\n") + "\r\n");
    }

    fn nodes(&self) -> Vec<ListedNode> {
        group::with(self.engine, |machine| machine.listed_nodes())
    }

    fn own_id(&self) -> String {
        id_of(group::with(self.engine, |machine| machine.profile(None)).as_ref())
    }

    /// Describes the leader, if this node hears one.
    fn primary(&self) -> Option<Fields> {
        let leader = self.leader.as_ref()?;
        let nodes = self.nodes();
        let profile = nodes.iter().find(|it| it.name == *leader).and_then(|it| it.profile.as_ref());

        let mut fields = head(&self.settings.group_name, leader, profile, "master");
        fields.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", profile.map_or(0, |it| it.status.current_term).to_string()),
            ("num-slaves", self.replicas(&nodes).len().to_string()),
            ("num-other-sentinels", sentinels(&nodes).len().to_string()),
            ("quorum", (self.settings.sync_replicas + 1).to_string()),
            ("failover-timeout", self.settings.sync_timeout_ms.to_string()),
            ("parallel-syncs", nodes.len().saturating_sub(1).to_string()),
        ]);
        Some(fields)
    }

    /// Describes each listed node but the leader.
    fn replicas(&self, nodes: &[ListedNode]) -> Vec<Fields> {
        // Clients read from each replica that is not marked as down, so it must have the leader's data.
        let leader = nodes.iter().find(|node| self.leader.as_ref() == Some(&node.name));
        let witness = leader.or_else(|| nodes.iter().find(|node| node.is_me));
        let group = witness.and_then(|node| node.profile.as_ref()?.status.group);
        let follows = |it: &Profile| {
            group.is_some() && it.status.group == group && it.is_resident && !it.stance.leads()
        };

        let others = nodes.iter().filter(|node| self.leader.as_ref() != Some(&node.name));
        others.map(|node| self.replica(node, node.profile.as_ref().is_some_and(follows))).collect()
    }

    fn replica(&self, node: &ListedNode, is_up: bool) -> Fields {
        let profile = node.profile.as_ref();
        let flags = if is_up { "slave" } else { "s_down,slave,disconnected" };
        let leader = self.leader.as_ref();
        let is_linked =
            is_up && leader.is_some() && profile.is_some_and(|it| it.stance == Stance::Engaged);

        let mut fields = head(&node.name.to_string(), &node.name, profile, flags);
        fields.extend([
            ("role-reported", "slave".to_owned()),
            ("master-link-status", if is_linked { "ok" } else { "err" }.to_owned()),
            ("master-host", leader.map_or("?", |it| &it.host).to_owned()),
            ("master-port", leader.map_or(0, |it| it.port).to_string()),
            ("slave-priority", profile.map_or(0, |it| it.priority).to_string()),
            ("slave-repl-offset", profile.map_or(0, |it| it.status.position.offset).to_string()),
            ("replica-announced", "1".to_owned()),
        ]);
        fields
    }
}

/// Describes the other nodes that answer and have a `sentinel-port`.
fn sentinels(nodes: &[ListedNode]) -> Vec<Fields> {
    let describe = |node: &ListedNode| {
        let profile = node.profile.as_ref().filter(|it| !node.is_me && it.sentinel_port != 0)?;
        let address = Address { host: node.name.host.clone(), port: profile.sentinel_port };
        Some(head(&id_of(Some(profile)), &address, Some(profile), "sentinel"))
    };
    nodes.iter().filter_map(describe).collect()
}

/// The fields that every kind of server has.
fn head(name: &str, address: &Address, profile: Option<&Profile>, flags: &str) -> Fields {
    vec![
        ("name", name.to_owned()),
        ("ip", address.host.clone()),
        ("port", address.port.to_string()),
        ("runid", id_of(profile)),
        ("flags", flags.to_owned()),
        ("down-after-milliseconds", WITHHOLD_VOTES_MS.to_string()),
    ]
}

/// A node's ID with the forty digits of a sentinel's. It is empty if the node is silent.
fn id_of(profile: Option<&Profile>) -> String {
    profile.map(|it| format!("{:040x}", it.status.id.0)).unwrap_or_default()
}

fn write_address(address: Option<&Address>, reply: &mut Reply<'_>) {
    let Some(Address { host, port }) = address else { return reply.null_array() };
    reply.array(2);
    reply.bulk(host);
    reply.bulk(port.to_string());
}

fn write(fields: &Fields, reply: &mut Reply<'_>) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name);
        reply.bulk(value);
    }
}

fn write_all(servers: &[Fields], reply: &mut Reply<'_>) {
    reply.array(servers.len());
    for fields in servers {
        write(fields, reply);
    }
}

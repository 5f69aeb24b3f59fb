//! The keys and channels of the kit's objects. `scripts/library.lua` derives the same names.
//!
//! A name is `PREFIX ochre:KIND:{NAME}`. The braces put all keys of one object into one cluster
//! slot. A name that has a hash tag of its own gets no further braces.

/// Builds names under the kit's prefix.
#[derive(Debug)]
pub(crate) struct Names {
    prefix: String,
}

impl Names {
    pub(crate) fn new(prefix: String) -> Names {
        Names { prefix }
    }

    /// The key of this kind for the object called `name`.
    pub(crate) fn key(&self, kind: &str, name: &str) -> String {
        self.tagged(&format!("ochre:{kind}"), name)
    }

    /// The key of a lock, queue or topic. Without a prefix it is the bare name, which other
    /// libraries use too.
    pub(crate) fn main_key(&self, kind: &str, name: &str) -> String {
        if self.prefix.is_empty() { name.to_owned() } else { self.key(kind, name) }
    }

    /// The wake-up channel of the object called `name`.
    pub(crate) fn channel(&self, name: &str) -> String {
        self.key("wake", name)
    }

    /// The channel on which plain locks announce their release. Redisson uses it too.
    pub(crate) fn lock_channel(&self, name: &str) -> String {
        self.tagged("redisson_lock__channel", name)
    }

    fn tagged(&self, head: &str, name: &str) -> String {
        let (open, close) = if has_tag(name) { ("", "") } else { ("{", "}") };
        format!("{}{head}:{open}{name}{close}", self.prefix)
    }
}

/// Whether `name` contains a cluster hash tag.
fn has_tag(name: &str) -> bool {
    name.split_once('{').is_some_and(|(_, rest)| rest.find('}').is_some_and(|end| end > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_an_object_share_a_slot() {
        let slot = |key: String| crate::shard::slot(key.as_bytes());
        for prefix in ["", "shop:", "{shop}:"] {
            let names = Names::new(prefix.into());
            for name in ["stock:42", "{user:7}:cart"] {
                let main = slot(names.main_key("lock", name));
                assert_eq!(slot(names.key("token", name)), main, "{prefix} {name}");
                assert_eq!(slot(names.lock_channel(name)), main, "{prefix} {name}");
            }
        }
    }
}

//! A node can start on every nodes.conf that it writes, whatever the bus has told it.

use ochre_base::cases;

use super::*;
use crate::wire::Message;

/// Gives one field of a message's header an extreme value.
fn distort(bytes: &[u8], ids: &[NodeId], rng: &mut Rng) -> Vec<u8> {
    let mut message = Message::parse(bytes).unwrap();
    let epoch = [0, (1 << 63) - 1, 1 << 63, u64::MAX][rng.below(4) as usize];
    let id = ids[rng.below(ids.len() as u64) as usize];

    if let Some(header) = &mut message.header {
        match rng.below(8) {
            0 => header.current_epoch = epoch,
            1 => header.config_epoch = epoch,
            2 => header.sender = id,
            3 => header.primary = Some(id),
            4 => header.primary = None,
            5 => header.flags = rng.next_u64() as u16,
            6 => (header.port, header.bus_port) = (epoch as u16, epoch as u16),
            _ => header.ip = ":%-_".to_owned(),
        }
    }
    message.encode()
}

#[test]
fn the_file_loads_after_distorted_messages() {
    for seed in 0..cases::count(3) {
        let mut rng = Rng::new(seed);
        let mut net = Net::cluster(1);
        let mut ids = Vec::from_iter((0..4).map(|at| net.id(at)));
        ids.push(NodeId::random(&mut rng));

        for at in (0..4).cycle().take(200) {
            net.now += 100;
            net.handle(at, Input::Tick);
            for event in &mut net.queue {
                if let Event::Bytes(_, _, bytes) = event {
                    *bytes = distort(bytes, &ids, &mut rng).into();
                }
            }
            net.deliver();

            let text = &net.hosts[at].disk;
            let restarted = Machine::new(config(), Some(text), 1, time(net.now));
            assert_eq!(restarted.err(), None, "seed {seed}: {text}");
        }
    }
}

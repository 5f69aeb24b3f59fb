//! GEOSHAPE fields, beside Redis Stack.

use ochre_testkit::{Client, NO_PASSWORD, Server};

use super::STACK;

/// The names of the documents that have a relation to a polygon, in order.
fn found(client: &mut Client, relation: &str, ring: &str) -> Vec<String> {
    let reply = client.line(&format!(
        "FT.SEARCH i '@shape:[{relation} $p]' PARAMS 2 p 'POLYGON(({ring}))' \
         NOCONTENT LIMIT 0 100 DIALECT 3"
    ));
    let names = reply.items().unwrap_or_else(|| panic!("{ring}: {reply:?}"));
    let mut names = Vec::from_iter(names[1..].iter().map(crate::support::text_of));
    names.sort();
    names
}

#[test]
#[ignore = "needs the feature shapes: cargo xtask ci redis-py"]
fn spherical_shapes_have_great_circles_as_edges() {
    let servers = [Server::ochre(&NO_PASSWORD), Server::start(&STACK, &NO_PASSWORD)];
    for mut client in servers.each_ref().map(Server::client) {
        client.ok("FT.CREATE i SCHEMA shape GEOSHAPE");
        for (name, shape) in [
            ("north", "POINT(0 62)"),
            ("south", "POINT(0 51)"),
            ("date-line", "POINT(179.5 5)"),
            ("pole", "POINT(0 89)"),
            ("island", "POLYGON((178 2, -178 2, -178 4, 178 4, 178 2))"),
            ("band", "POLYGON((-70 -21, 70 -21, 70 -19, -70 -19, -70 -21))"),
        ] {
            assert_eq!(client.integer(&format!("HSET {name} shape '{shape}'")), 1);
        }

        let pacific = "170 0, 170 10, -170 10, -170 0, 170 0";
        for (relation, ring, expected) in [
            ("within", "-40 50, 40 50, 40 60, -40 60, -40 50", &["north"][..]),
            ("within", pacific, &["date-line", "island"]),
            ("within", "0 80, 120 80, -120 80, 0 80", &["pole"]),
            ("contains", "179 2.5, -179 2.5, 179.5 3, 179 2.5", &["island"]),
            ("disjoint", pacific, &["band", "north", "pole", "south"]),
            // No hemisphere holds both the band and one of these.
            ("intersects", "60 -30, 60 -15, -170 -15, -170 -30, 60 -30", &["band"]),
            ("intersects", "60 15, 60 30, -170 30, -170 15, 60 15", &[]),
        ] {
            assert_eq!(found(&mut client, relation, ring), expected, "{relation} {ring}");
        }
    }

    let world = "POLYGON((-180 -90, -180 90, 180 90, 180 -90, -180 -90))";
    let query = format!("FT.SEARCH i '@shape:[within $p]' PARAMS 2 p '{world}' DIALECT 3");
    assert!(servers[0].client().shown(&query).contains("must fit into a hemisphere"));
}

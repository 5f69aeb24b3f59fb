//! Area searches: GEOSEARCH, GEOSEARCHSTORE, and the older GEORADIUS, GEORADIUSBYMEMBER with their
//! read-only forms.
//!
//! An area maps to at most nine ranges of scores ([`ochre_types::geohash::area`]); the members in
//! each are tested one by one. Without ASC or DESC, results are in range order. COUNT takes the
//! nearest, found by selection before the sort; COUNT ANY stops as soon as it has enough matches.
//!
//! Every form is parsed by one loop, with the checks in the order of Redis: the source's type, the
//! fixed arguments, the options, and option conflicts.
//!
//! Cost: O(N + log M) for N members in the cells and M in the set. The storing variants are logged
//! verbatim; the others are read-only.

use std::ops::Range;

use ochre_base::compat::Compat;
use ochre_base::num::parse_f64;
use ochre_base::token;
use ochre_command::Ctx;
use ochre_command::args::{Cursor, int, is};
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{
    Begin, CommandSpec, FEW, Find, Flags, FoundKeys, Group, KeyFlags, KeySpec, Preview,
};
use ochre_types::geohash::area::{Area, Shape};
use ochre_types::geohash::{Position, bits_of, decode};
use ochre_types::zset::{Entry, Order, ScoreBound, ScoreRange, Zset, ZsetRef};

use super::{as_zset, position, unit, write_distance, write_position};
use crate::zset::store::{Logged, reserve, store};

const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM);
const READS: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
const STORES: KeyFlags = KeyFlags::REPLACES;
const COST: &str = "O(N+log(M)) where N is the number of members in the cells that cover the area \
                    and M that of the set.";

/// A key spec for the argument after a keyword.
const fn behind(word: &'static str, from: i32) -> KeySpec {
    let find = Find::Range { last: 0, step: 1, limit: 0 };
    KeySpec { begin: Begin::Keyword(word, from), find, flags: STORES }
}

/// The keys of a GEORADIUS command whose options begin at `from`. The last STORE or STOREDIST counts.
fn source_and_destination(args: &[&[u8]], from: usize) -> FoundKeys {
    let mut found = FoundKeys::new(1..2, READS);
    let mut at = from;
    while at + 1 < args.len() {
        let stores = is(args[at], "store") || is(args[at], "storedist");
        if stores {
            found.destination = Some(at + 1);
        }
        at += 1 + usize::from(stores);
    }
    found
}

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("georadius", -6, WRITE.union(Flags::MOVABLEKEYS), Group::Geo, georadius)
        .keys(&[KeySpec::one(1, READS), behind("STORE", 6), behind("STOREDIST", 6)])
        .find_keys(|args| source_and_destination(args, 6))
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument")
        .estimate(|call| tested(call, Form::Radius(true)))
        .docs(
            "3.2.0",
            "Returns or stores the members within a radius of a coordinate.",
            COST,
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
             [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        ),
    CommandSpec::new(
        "georadiusbymember",
        -5,
        WRITE.union(Flags::MOVABLEKEYS),
        Group::Geo,
        georadiusbymember,
    )
    .keys(&[KeySpec::one(1, READS), behind("STORE", 5), behind("STOREDIST", 5)])
    .find_keys(|args| source_and_destination(args, 5))
    .deprecated(
        "6.2.0",
        "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments",
    )
    .estimate(|call| tested(call, Form::ByMember(true)))
    .docs(
        "3.2.0",
        "Returns or stores the members within a radius of a member.",
        COST,
        "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
         [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
    ),
    CommandSpec::new("georadius_ro", -6, READ, Group::Geo, georadius_ro)
        .keys(&[KeySpec::one(1, READS)])
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument")
        .estimate(|call| tested(call, Form::Radius(false)))
        .docs(
            "3.2.10",
            "Returns the members within a radius of a coordinate.",
            COST,
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
             [COUNT count [ANY]] [ASC | DESC]",
        ),
    CommandSpec::new("georadiusbymember_ro", -5, READ, Group::Geo, georadiusbymember_ro)
        .keys(&[KeySpec::one(1, READS)])
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments")
        .estimate(|call| tested(call, Form::ByMember(false)))
        .docs(
            "3.2.10",
            "Returns the members within a radius of a member.",
            COST,
            "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
             [COUNT count [ANY]] [ASC | DESC]",
        ),
    CommandSpec::new("geosearch", -7, READ, Group::Geo, geosearch)
        .keys(&[KeySpec::one(1, READS)])
        .estimate(|call| tested(call, Form::Search))
        .docs(
            "6.2.0",
            "Returns the members within a circle, a box or a polygon.",
            COST,
            "key [FROMMEMBER member | FROMLONLAT longitude latitude] \
             <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI> | \
             BYPOLYGON num-vertices longitude latitude [longitude latitude ...]> \
             [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        ),
    CommandSpec::new("geosearchstore", -8, WRITE, Group::Geo, geosearchstore)
        .keys(&[KeySpec::one(1, STORES), KeySpec::one(2, READS)])
        .estimate(|call| tested(call, Form::Store))
        .docs(
            "6.2.0",
            "Stores the members within a circle, a box or a polygon.",
            COST,
            "destination source [FROMMEMBER member | FROMLONLAT longitude latitude] \
             <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI> | \
             BYPOLYGON num-vertices longitude latitude [longitude latitude ...]> \
             [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
        ),
];

/// Minimum number of vertices in a polygon.
const CORNERS_MIN: usize = 3;

/// The search command variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// GEORADIUS or its read-only variant. The flag is true if STORE is allowed.
    Radius(bool),
    /// GEORADIUSBYMEMBER or its read-only variant. The flag is true if STORE is allowed.
    ByMember(bool),
    /// GEOSEARCH, which returns the matches.
    Search,
    /// GEOSEARCHSTORE, which stores the matches.
    Store,
}

impl Form {
    /// Argument index of the source key.
    fn source(self) -> usize {
        if self == Self::Store { 2 } else { 1 }
    }

    fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::Store)
    }
}

fn georadius(ctx: &mut Ctx<'_>) -> Result {
    run(ctx, Form::Radius(true))
}

fn georadiusbymember(ctx: &mut Ctx<'_>) -> Result {
    run(ctx, Form::ByMember(true))
}

fn georadius_ro(ctx: &mut Ctx<'_>) -> Result {
    run(ctx, Form::Radius(false))
}

fn georadiusbymember_ro(ctx: &mut Ctx<'_>) -> Result {
    run(ctx, Form::ByMember(false))
}

fn geosearch(ctx: &mut Ctx<'_>) -> Result {
    run(ctx, Form::Search)
}

fn geosearchstore(ctx: &mut Ctx<'_>) -> Result {
    run(ctx, Form::Store)
}

/// A parsed geo search.
#[derive(Debug, Default)]
struct Query {
    center: Option<Position>,
    /// The center was given as a member name. The source key may be absent.
    from_member: bool,
    /// The center was given as coordinates.
    from_place: bool,
    /// The server whose error texts are expected.
    compat: Option<Compat>,
    shape: Option<Shape>,
    /// Metres per distance unit in the reply.
    metres: f64,
    with_distance: bool,
    with_hash: bool,
    with_position: bool,
    any: bool,
    count: Option<usize>,
    order: Option<Order>,
    /// Argument index of the destination key, if any.
    target: Option<usize>,
    /// Whether distances are stored as scores instead of geohashes.
    stores_distance: bool,
}

impl Query {
    fn parse(args: &[&[u8]], form: Form, set: Option<ZsetRef<'_>>, compat: Compat) -> Result<Self> {
        let mut query = Self { metres: 1.0, compat: Some(compat), ..Self::default() };
        let mut cursor = Cursor::new(args, form.source() + 1);
        match form {
            Form::Radius(_) => {
                query.center = Some(position(cursor.need()?, cursor.need()?)?);
                query.circle(&mut cursor)?;
            }
            Form::ByMember(_) if set.is_none() => {
                // Skip these arguments; only the reply format still matters.
                cursor.take_slice(3)?;
                query.from_member = true;
                query.shape = Some(Shape::Circle { radius: 0.0 });
            }
            Form::ByMember(_) => {
                query.member(cursor.need()?, set)?;
                query.circle(&mut cursor)?;
            }
            Form::Search => {}
            Form::Store => query.target = Some(1),
        }

        while cursor.left() > 0 {
            query.option(&mut cursor, form, set)?;
        }
        query.check(args, form, compat)?;
        Ok(query)
    }

    fn option(&mut self, cursor: &mut Cursor<'_>, form: Form, set: Option<ZsetRef<'_>>) -> Result {
        if cursor.take("withdist") {
            self.with_distance = true;
        } else if cursor.take("withhash") {
            self.with_hash = true;
        } else if cursor.take("withcoord") {
            self.with_position = true;
        } else if cursor.take("any") {
            self.any = true;
        } else if cursor.take("asc") {
            self.order = Some(Order::Ascending);
        } else if cursor.take("desc") {
            self.order = Some(Order::Descending);
        } else if cursor.take("count") {
            match int(cursor.need()?)? {
                n if n > 0 => self.count = Some(usize::try_from(n).unwrap_or(usize::MAX)),
                _ => return Err(ReplyError::fixed("ERR COUNT must be > 0")),
            }
        } else if form.is_search() {
            self.area(cursor, form, set)?;
        } else if matches!(form, Form::Radius(true) | Form::ByMember(true)) {
            self.stores_distance = cursor.take("storedist");
            if !self.stores_distance && !cursor.take("store") {
                return Err(outcome::SYNTAX);
            }
            self.target = Some(cursor.position());
            cursor.need()?;
        } else {
            return Err(outcome::SYNTAX);
        }
        Ok(())
    }

    /// Parses GEOSEARCH's area options and GEOSEARCHSTORE's storage option.
    fn area(&mut self, cursor: &mut Cursor<'_>, form: Form, set: Option<ZsetRef<'_>>) -> Result {
        let polygon = matches!(self.shape, Some(Shape::Polygon(_)));
        let member = self.from_member;
        let place = self.from_place;

        if form == Form::Store && cursor.take("storedist") {
            self.stores_distance = true;
        } else if polygon && !is_next(cursor, "bypolygon") {
            return Err(outcome::SYNTAX);
        } else if !place && cursor.take("frommember") {
            self.member(cursor.need()?, set)?;
        } else if !member && cursor.take("fromlonlat") {
            let [longitude, latitude] = *cursor.take_slice(2)? else {
                return Err(outcome::SYNTAX);
            };
            self.center = Some(position(longitude, latitude)?);
            self.from_place = true;
        } else if !matches!(self.shape, Some(Shape::Box { .. })) && cursor.take("byradius") {
            self.circle(cursor)?;
        } else if !matches!(self.shape, Some(Shape::Circle { .. })) && cursor.take("bybox") {
            self.rectangle(cursor)?;
        } else if !member && !place && (polygon || self.shape.is_none()) {
            self.polygon(cursor)?;
        } else {
            return Err(outcome::SYNTAX);
        }
        Ok(())
    }

    /// Sets the search center to a member's position.
    fn member(&mut self, name: &[u8], set: Option<ZsetRef<'_>>) -> Result {
        self.from_member = true;
        if let Some(set) = set {
            let score = set.score(name).ok_or_else(|| match self.compat {
                Some(Compat::Valkey9) => {
                    let name = String::from_utf8_lossy(name);
                    ReplyError::new(format!("ERR member {name} does not exist"))
                }
                _ => ReplyError::fixed("ERR could not decode requested zset member"),
            })?;
            self.center = Some(decode(score));
        }
        Ok(())
    }

    fn circle(&mut self, cursor: &mut Cursor<'_>) -> Result {
        let [radius, word] = *cursor.take_slice(2)? else { return Err(outcome::SYNTAX) };
        let radius = parse_f64(radius).ok_or(ReplyError::fixed("ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(ReplyError::fixed("ERR radius cannot be negative"));
        }
        self.metres = unit(word)?;
        self.shape = Some(Shape::Circle { radius: radius * self.metres });
        Ok(())
    }

    fn rectangle(&mut self, cursor: &mut Cursor<'_>) -> Result {
        let [width, height, word] = *cursor.take_slice(3)? else { return Err(outcome::SYNTAX) };
        let width = parse_f64(width).ok_or(ReplyError::fixed("ERR need numeric width"))?;
        let height = parse_f64(height).ok_or(ReplyError::fixed("ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(ReplyError::fixed("ERR height or width cannot be negative"));
        }
        self.metres = unit(word)?;
        self.shape = Some(Shape::Box { width: width * self.metres, height: height * self.metres });
        Ok(())
    }

    fn polygon(&mut self, cursor: &mut Cursor<'_>) -> Result {
        const FEW: &str = "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";
        if !cursor.take("bypolygon") {
            return Err(outcome::SYNTAX);
        }
        let count =
            int(cursor.need()?).map_err(|_| ReplyError::fixed("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).unwrap_or(0);
        if count < CORNERS_MIN || cursor.left() / 2 < count {
            return Err(ReplyError::fixed(FEW));
        }
        let (pairs, _) = cursor.take_slice(2 * count)?.as_chunks::<2>();
        let corners = pairs.iter().map(|[longitude, latitude]| position(longitude, latitude));
        self.shape = Some(Shape::Polygon(corners.collect::<Result<_>>()?));
        self.metres = 1.0;
        Ok(())
    }

    /// Rejects conflicting options.
    fn check(&mut self, args: &[&[u8]], form: Form, compat: Compat) -> Result {
        let name = String::from_utf8_lossy(args[0]);
        let polygon = matches!(self.shape, Some(Shape::Polygon(_)));

        if self.target.is_some() && (self.with_distance || self.with_hash || self.with_position) {
            let what = match form {
                Form::Store => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return Err(ReplyError::new(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }

        if self.center.is_none() && !self.from_member && !polygon {
            return Err(ReplyError::new(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        }
        if self.shape.is_none() {
            // Redis' error messages do not mention polygons.
            let shapes = match compat {
                Compat::Valkey9 => "BYRADIUS, BYBOX and BYPOLYGON",
                _ => "BYRADIUS and BYBOX",
            };
            return Err(ReplyError::new(format!(
                "ERR exactly one of {shapes} can be specified for {name}"
            )));
        }

        if self.any && self.count.is_none() {
            return Err(ReplyError::fixed("ERR the ANY argument requires COUNT argument"));
        }
        // COUNT without ANY selects the nearest members, which requires an order.
        if self.count.is_some() && self.order.is_none() && !self.any {
            self.order = Some(Order::Ascending);
        }
        Ok(())
    }

    /// The cost of testing one member, in steps.
    fn steps(&self) -> usize {
        if let Some(Shape::Polygon(corners)) = &self.shape { corners.len() } else { 1 }
    }

    /// Takes the search area; `None` if no member can match.
    fn take_area(&mut self) -> Option<Area> {
        match self.shape.take()? {
            Shape::Polygon(corners) => Some(Area::polygon(corners)),
            shape => Some(Area::around(self.center?, shape)),
        }
    }
}

fn is_next(cursor: &Cursor<'_>, word: &str) -> bool {
    cursor.rest().first().is_some_and(|arg| is(arg, word))
}

/// A member within the area.
#[derive(Clone, Copy, Debug)]
struct Match<'a> {
    entry: Entry<'a>,
    place: Position,
    /// Distance from the center, in metres.
    distance: f64,
    /// Position in search order.
    found: usize,
}

/// The ranks of the members whose geohashes lie in `range`.
fn span(set: ZsetRef<'_>, range: Range<u64>) -> Range<usize> {
    let bound = |bits: u64, exclusive| ScoreBound { value: bits as f64, exclusive };
    set.score_span(&ScoreRange { min: bound(range.start, false), max: bound(range.end, true) })
}

/// An upper bound on the members that a search will test, and free in its destination.
fn tested(call: &Preview<'_>, form: Form) -> Option<usize> {
    let (source, destination) = match (form, call.values) {
        (Form::Store, [destination, source]) | (_, [source, destination]) => (source, *destination),
        (_, [source]) => (source, None),
        _ => return None,
    };
    let set = (*source)?.zset()?;
    let mut query = Query::parse(call.args, form, Some(set), Compat::Redis8).ok()?;
    let steps = query.steps();
    let cells = query.take_area()?.cover();
    // Neighbouring cells mostly have neighbouring geohashes, so one range often suffices.
    let first = cells.iter().map(|cell| cell.start).min()?;
    let last = cells.iter().map(|cell| cell.end).max()?;
    let mut members = span(set, first..last).len();
    if members as u64 > FEW {
        members = cells.into_iter().map(|cell| span(set, cell).len()).sum();
    }
    Some(members * steps + crate::estimate::members(destination)?)
}

/// Finds the members within `area`, sorted and limited as `query` requests.
/// The test of one member costs `steps`.
fn matches<'a>(
    set: ZsetRef<'a>,
    area: &Area,
    query: &Query,
    steps: usize,
) -> Result<Vec<Match<'a>>> {
    let count = query.count.unwrap_or(usize::MAX);
    let enough = if query.any { count } else { usize::MAX };
    let mut all: Vec<Match<'a>> = Vec::new();

    'search: for range in area.cover() {
        for entry in set.iter_span(span(set, range), Order::Ascending) {
            token::spend(steps)?;
            let place = decode(entry.score);
            if let Some(distance) = area.distance(place) {
                all.push(Match { entry, place, distance, found: all.len() });
                if all.len() >= enough {
                    break 'search;
                }
            }
        }
    }

    if let Some(order) = query.order {
        let compare = |a: &Match<'_>, b: &Match<'_>| {
            let near = a.distance.total_cmp(&b.distance);
            let near = if order == Order::Descending { near.reverse() } else { near };
            near.then(a.found.cmp(&b.found))
        };
        if count < all.len() {
            all.select_nth_unstable_by(count, compare);
            all.truncate(count);
        }
        all.sort_unstable_by(compare);
    }
    all.truncate(count);
    Ok(all)
}

fn run(ctx: &mut Ctx<'_>, form: Form) -> Result {
    let compat = ctx.data.env.compat;
    let args = ctx.args;
    let target = (form == Form::Store).then(|| ctx.key(1));
    let source = ctx.key(form.source());
    ctx.data.lookup_read(source);
    let set = ctx.data.view(source).map(as_zset).transpose()?;

    let mut query = Query::parse(args, form, set, ctx.data.env.compat)?;
    let is_polygon = matches!(query.shape, Some(Shape::Polygon(_)));
    let steps = query.steps();
    let found = match (set, query.take_area()) {
        (Some(set), Some(area)) => matches(set, &area, &query, steps)?,
        _ => Vec::new(),
    };

    let Some(at) = query.target else {
        let reply = &mut ctx.reply;
        reply.array(found.len());
        for one in &found {
            write_match(reply, one, &query, compat);
        }
        return Ok(());
    };

    reserve(1, found.iter().map(|one| one.entry.member))?;
    let entries = found.iter().map(|one| {
        let score =
            if query.stores_distance { one.distance / query.metres } else { one.entry.score };
        Entry { member: one.entry.member, score }
    });
    let result = Zset::from_unsorted(entries, ctx.data.env.limits);

    let target = target.unwrap_or_else(|| ctx.data.key(args[at]));
    let event = if form == Form::Store { "geosearchstore" } else { "georadiusstore" };
    // Redis does not know BYPOLYGON, so the log gets the result instead of the command.
    let logged = if is_polygon { Logged::Members } else { Logged::Command };
    store(ctx, target, result, event, logged)?;
    Ok(())
}

fn write_match(
    reply: &mut ochre_command::Reply<'_>,
    one: &Match<'_>,
    query: &Query,
    compat: Compat,
) {
    let options = [query.with_distance, query.with_hash, query.with_position];
    let extra = options.into_iter().filter(|on| *on).count();
    if extra > 0 {
        reply.array(1 + extra);
    }
    reply.bulk(one.entry.member);
    if query.with_distance {
        write_distance(reply, one.distance / query.metres);
    }
    if query.with_hash {
        reply.integer(bits_of(one.entry.score) as i64);
    }
    if query.with_position {
        write_position(reply, one.place, compat);
    }
}

#[cfg(test)]
mod tests;

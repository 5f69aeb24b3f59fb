//! VADD, VREM and VSETATTR. Each checks all of its arguments before it changes the set.

use ochre_base::token;
use ochre_command::args::is;
use ochre_command::data::Class;
use ochre_command::outcome::wrong_arity;
use ochre_command::spec::{CommandSpec, Flags, KeyFlags, KeySpec};
use ochre_command::{Ctx, Cursor, ReplyError, Result};

use super::{BAD_EF, BAD_VECTOR, EF_RANGE, project, row, vector, within, wrong_dimension};
use crate::set::{M_RANGE, Projection, Quantization, Shape, VectorSet};

const GROWS: Flags = Flags::WRITE.union(Flags::DENYOOM);
const KEY_UPDATE: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::UPDATE))];
const KEY_DELETE: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::DELETE))];

/// Specs of the commands in this file.
pub(crate) const COMMANDS: &[CommandSpec] = &[
    row("vadd", -5, GROWS, vadd).keys(KEY_UPDATE).docs(
        "8.0.0",
        "Adds an element to a vector set, or replaces its vector.",
        "O(log(N))",
        "key [REDUCE dim] <FP32 blob | VALUES count value [value ...]> element [CAS] \
         [NOQUANT | Q8 | BIN] [EF ef] [SETATTR attributes] [M links]",
    ),
    row("vrem", 3, Flags::WRITE, vrem).keys(KEY_DELETE).docs(
        "8.0.0",
        "Removes an element from a vector set.",
        "O(log(N))",
        "key element",
    ),
    row("vsetattr", 4, GROWS.union(Flags::FAST), vsetattr).keys(KEY_UPDATE).docs(
        "8.0.0",
        "Sets or removes the attributes of an element of a vector set.",
        "O(log(N))",
        "key element attributes",
    ),
];

const BAD_OPTION: ReplyError = ReplyError::fixed("ERR invalid option after element");
const BAD_M: ReplyError = ReplyError::fixed("ERR invalid M");
const OTHER_QUANTIZATION: ReplyError =
    ReplyError::fixed("ERR asked quantization mismatch with existing vector set");
const OTHER_M: ReplyError =
    ReplyError::fixed("ERR asked M value mismatch with existing vector set");
const NO_PROJECTION: ReplyError =
    ReplyError::fixed("ERR cannot add projection to existing set without projection");
const LARGE_PROJECTION: ReplyError = ReplyError::fixed("ERR projection matrix is too large");

/// The arguments of VADD.
#[derive(Debug)]
struct Addition<'a> {
    reduce: Option<usize>,
    vector: Vec<f32>,
    name: &'a [u8],
    quantization: Quantization,
    m: usize,
    ef: usize,
    attributes: Option<&'a [u8]>,
}

impl<'a> Addition<'a> {
    fn parse(mut args: Cursor<'a>) -> Result<Self> {
        let mut reduce = None;
        if args.take("reduce") {
            reduce = Some(within(args.need()?, 1..=usize::MAX, BAD_VECTOR)?);
        }
        let vector = vector(&mut args)?;
        if reduce.is_some_and(|dim| dim > vector.len()) {
            return Err(BAD_VECTOR);
        }

        let name = args.take_next().ok_or_else(|| wrong_arity("VADD"))?;
        let quantization = Quantization::Q8;
        let mut all = Self { reduce, vector, name, quantization, m: 16, ef: 200, attributes: None };

        while let Some(option) = args.take_next() {
            let mut value = || args.take_next().ok_or(BAD_OPTION);
            if is(option, "noquant") {
                all.quantization = Quantization::None;
            } else if is(option, "q8") {
                all.quantization = Quantization::Q8;
            } else if is(option, "bin") {
                all.quantization = Quantization::Binary;
            } else if is(option, "ef") {
                all.ef = within(value()?, EF_RANGE, BAD_EF)?;
            } else if is(option, "m") {
                all.m = within(value()?, M_RANGE, BAD_M)?;
            } else if is(option, "setattr") {
                all.attributes = Some(value()?);
            } else if !is(option, "cas") {
                return Err(BAD_OPTION);
            }
        }
        Ok(all)
    }

    /// The fixed properties of the vector set that this VADD would create.
    fn shape(&self) -> Result<Shape> {
        let input_dim = self.vector.len();
        if self.reduce.is_some_and(|dim| dim.saturating_mul(input_dim) > Projection::CELLS_MAX) {
            return Err(LARGE_PROJECTION);
        }
        token::reserve(self.reduce.unwrap_or(0) * input_dim * size_of::<f32>())?;
        Ok(Shape {
            dim: self.reduce.unwrap_or(input_dim),
            quantization: self.quantization,
            m: self.m,
            projection: self.reduce.map(|dim| Projection::new(input_dim, dim)),
        })
    }

    /// The vector to store in a set of this shape. Each VADD must repeat the options of the first.
    fn fitted(&self, shape: &Shape) -> Result<Vec<f32>> {
        if self.quantization != shape.quantization {
            return Err(OTHER_QUANTIZATION);
        }
        if self.m != shape.m {
            return Err(OTHER_M);
        }
        match &shape.projection {
            Some(projection) if self.reduce == Some(shape.dim) => project(projection, &self.vector),
            None if self.vector.len() == shape.dim => match self.reduce {
                Some(_) => Err(NO_PROJECTION),
                None => Ok(self.vector.clone()),
            },
            _ => Err(wrong_dimension(self.vector.len(), shape.dim)),
        }
    }

    /// Adds or updates the element. Returns whether it is new.
    fn apply(&self, set: &mut VectorSet) -> Result<bool> {
        let vector = self.fitted(set.shape())?;
        let len = set.len();
        let node = set.put(self.name, &vector, self.ef);
        if let Some(attributes) = self.attributes {
            set.set_attributes(node, attributes);
        }
        Ok(set.len() > len)
    }
}

fn vadd(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let addition = Addition::parse(Cursor::new(ctx.args, 2))?;
    let is_new = match ctx.data.edit_module(key, |set| addition.apply(set))? {
        Some(is_new) => is_new,
        None => {
            let mut set = VectorSet::new(addition.shape()?);
            addition.apply(&mut set)?;
            ctx.data.put_module(key, set);
            true
        }
    };
    ctx.data.changed(key, Class::Module, "vadd");
    ctx.reply.boolean(is_new);
    Ok(())
}

fn vrem(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let name = ctx.arg(2);
    let remove = |set: &mut VectorSet| {
        let Some(node) = set.find(name) else { return Ok(None) };
        set.remove(node);
        Ok(Some(set.len()))
    };
    let left = ctx.data.edit_module(key, remove)?.flatten();
    if left == Some(0) {
        ctx.data.delete(key);
    }
    if left.is_some() {
        ctx.data.changed(key, Class::Module, "vrem");
    }
    ctx.reply.boolean(left.is_some());
    Ok(())
}

fn vsetattr(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let name = ctx.arg(2);
    let text = ctx.arg(3);
    let change = |set: &mut VectorSet| Ok(set.find(name).map(|n| set.set_attributes(n, text)));
    let exists = ctx.data.edit_module(key, change)?.flatten().is_some();
    if exists {
        ctx.data.changed(key, Class::Module, "vsetattr");
    }
    ctx.reply.boolean(exists);
    Ok(())
}

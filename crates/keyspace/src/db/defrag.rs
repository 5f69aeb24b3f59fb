//! Defragmentation of one database: its arena, its table and its large values.
//!
//! Entries keep their positions in the table, so SCAN cursors and deadlines stay valid. The index
//! of field expiries and the eviction pool refer to keys by name. A detached key is not in the
//! database, and is skipped.
//!
//! A snapshot walks the arena in memory order and names open values by their index. Therefore
//! nothing moves while a snapshot needs the database.
//!
//! The database holds no state between steps: it may be flushed or swapped under a cursor.

use ochre_types::arena::{Arena, Ref};
use ochre_types::defrag::{Cursor, Defrag, Paused, Progress};

use super::{Blocks, Db};
use crate::entry::{Entry, Kind, replace_value};

/// The position at which the defragmentation of a database resumes.
#[derive(Debug, Default)]
pub struct DbCursor {
    db: Cursor,
    value: Cursor,
    /// A part of the current value has moved.
    value_moved: bool,
}

/// The result of one step of [`Db::defrag`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defragged {
    /// The database is fully defragmented.
    Done,
    /// The step has used up its time.
    Paused,
    /// A snapshot needs the database. Nothing was done.
    Blocked,
}

impl Db {
    /// Bytes of the arena that entries occupy.
    pub fn live_bytes(&self) -> usize {
        self.arena.live_bytes()
    }

    /// Bytes of the arena that no entry occupies. They do not count as used memory.
    pub fn free_bytes(&self) -> usize {
        self.arena.free_bytes()
    }

    /// Estimates the spare room of the large values from up to `samples` of them. Successive values
    /// of `round` cover all values.
    pub fn spare_bytes(&self, round: usize, samples: usize) -> usize {
        let end = self.objects.end();
        let stride = end.div_ceil(samples.max(1)).max(1);
        let indices = (round % stride..end).step_by(stride);
        let values = indices.filter_map(|index| self.objects.get(index as u32));
        self.objects.spare_bytes() + stride * values.map(|value| value.spare_bytes()).sum::<usize>()
    }

    /// Runs one defragmentation step, resuming at `cursor`.
    pub fn defrag(&mut self, cursor: &mut DbCursor, step: &mut Defrag<'_>) -> Defragged {
        if self.is_captured() {
            return Defragged::Blocked;
        }
        match self.defrag_stages(cursor, step) {
            Ok(()) => Defragged::Done,
            Err(Paused) => Defragged::Paused,
        }
    }

    fn defrag_stages(&mut self, cursor: &mut DbCursor, step: &mut Defrag<'_>) -> Progress {
        let DbCursor { db: stages, value: within, value_moved } = cursor;
        let mut moved = 0;
        let progress = self.arena.defrag(self.table.len(), stages, step, |arena, from, to| {
            self.table.relink(from, to, Blocks(arena));
            moved += 1;
        });
        step.counts.key_hits += moved;
        progress?;

        stages.stage(Arena::STAGES, |next| self.table.defrag(next, step))?;
        stages.stage(Arena::STAGES + 1, |next| self.lower_objects(next, step))?;
        stages.stage(Arena::STAGES + 2, |_| self.objects.trim(step))?;

        stages.stage(Arena::STAGES + 3, |next| {
            while *next < self.objects.end() {
                if let Some(value) = self.objects.get_mut(*next as u32) {
                    let hits = step.counts.hits;
                    let progress = value.defrag(within, step);
                    *value_moved |= step.counts.hits > hits;
                    progress?;
                    if *value_moved {
                        step.counts.key_hits += 1;
                    } else {
                        step.counts.key_misses += 1;
                    }
                }

                *within = Cursor::default();
                *value_moved = false;
                *next += 1;
                step.check_time()?;
            }
            Ok(())
        })?;

        self.scratch = Vec::new();
        Ok(())
    }

    /// Moves large values to the lowest indices. Scans the arena, because only a value's entry
    /// stores its index. `next` is the next page to scan.
    fn lower_objects(&mut self, next: &mut usize, step: &Defrag<'_>) -> Progress {
        while self.objects.spare_bytes() > 0
            && let Some((page, following)) = self.arena.page(Ref::from_raw(*next as u32))
        {
            for number in page.live.iter() {
                let bytes = &mut page.bytes[number * page.step..];
                if Entry::kind_of(bytes) == Kind::Object
                    && let Some(index) = self.objects.lower(Entry::parse(bytes).object())
                {
                    replace_value(bytes, Kind::Object, &index.to_le_bytes());
                }
            }
            *next = following.raw() as usize;
            step.check_time()?;
        }
        Ok(())
    }
}

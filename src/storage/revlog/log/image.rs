//! The in-memory state of the open log, as an image from which another can resume.

use std::sync::Arc;

use bytes::Bytes;
use norn_words::{DecodeError, Image, decode};

use super::RevisionLog;
use crate::disk::DiskReader;

impl RevisionLog {
    /// Serializes the log's in-memory state, so that another log can resume from it with a copy of
    /// the same files.
    pub fn save_state(&self, image: &mut Image) {
        let RevisionLog {
            reader: _,
            dir,
            opts,
            salt,
            segments,
            totals: _,
            tables,
            applied_index,
            term,
            last,
            dead_count,
            checkpoint_dead_count,
            next_uid,
            tail,
            tail_bytes,
            appends,
            appended_bytes,
            buffer: _,
            dirty,
            cache: _,
            paused_scan: _,
            durable_index,
            durable_segment,
            checkpoint_bytes,
            pending,
            live_file_write,
            images,
            gc_run,
            garbage,
            tickets,
            should_roll,
            is_gc_aggressive,
            is_gc_eager,
            is_gc_idle: _,
            gc_bytes_max,
            damage: _,
            has_missed: _,
        } = self;

        image.push(dir);
        image.push(opts);
        image.push(salt);
        image.push(segments);

        for segment in segments {
            image.push_deferred(Arc::clone(&segment.slots));
        }
        for rows in tables {
            image.push_deferred(rows.clone());
        }

        image.push(&(*applied_index, *term, *last));
        image.push(&(*dead_count, *checkpoint_dead_count, *next_uid));
        image.push(tail);
        image.push(&(*tail_bytes, *appends, *appended_bytes));
        image.push(dirty);
        image.push(&(*durable_index, *durable_segment, *checkpoint_bytes));

        image.push(pending);
        image.push(live_file_write);
        image.push(images);
        image.push(gc_run);
        image.push(garbage);
        image.push(&(*tickets, *should_roll, *is_gc_aggressive));
        image.push(is_gc_eager);
        image.push(gc_bytes_max);
    }

    /// Restores a log from the state that [`RevisionLog::save_state`] wrote.
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub fn resume(reader: DiskReader, from: &mut Bytes) -> Result<RevisionLog, DecodeError> {
        let (dir, opts) = decode(from)?;
        let mut log = RevisionLog::empty(reader, dir, opts);

        log.salt = decode(from)?;
        log.segments = decode(from)?;

        for segment in &mut log.segments {
            segment.slots = decode(from)?;
        }
        for rows in &mut log.tables {
            *rows = decode(from)?;
        }

        (log.applied_index, log.term, log.last) = decode(from)?;
        (log.dead_count, log.checkpoint_dead_count, log.next_uid) = decode(from)?;
        log.tail = decode(from)?;
        (log.tail_bytes, log.appends, log.appended_bytes) = decode(from)?;
        log.dirty = decode(from)?;
        (log.durable_index, log.durable_segment, log.checkpoint_bytes) = decode(from)?;

        log.pending = decode(from)?;
        log.live_file_write = decode(from)?;
        log.images = decode(from)?;
        log.gc_run = decode(from)?;
        log.garbage = decode(from)?;
        (log.tickets, log.should_roll, log.is_gc_aggressive) = decode(from)?;
        log.is_gc_eager = decode(from)?;
        log.gc_bytes_max = decode(from)?;

        log.on_segments_changed();
        Ok(log)
    }
}

//! Reads the kernel's notifications of changes in directories (fanotify(7)).

use std::{
    collections::{HashMap, hash_map::Entry},
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
};

use nix::sys::fanotify::{EventFFlags, Fanotify, InitFlags, MarkFlags, MaskFlags};
use rustix::io::Errno;

use crate::exact::{
    paths::percent_encode_bytes,
    root::{SystemRoot, ignore_not_found},
};

/// Has each event name its directory, by a file handle, and its entry. Needs Linux 5.9.
const REPORT_DIRECTORY_AND_NAME: InitFlags =
    InitFlags::from_bits_retain(nix::libc::FAN_REPORT_DFID_NAME);
const ENTRY_CHANGES: MaskFlags = MaskFlags::FAN_CREATE
    .union(MaskFlags::FAN_DELETE)
    .union(MaskFlags::FAN_MOVED_FROM)
    .union(MaskFlags::FAN_MOVED_TO);
/// One call reads at most this much, because a program may write without pause.
const MAX_READS: usize = 64;
const READ_BYTES: usize = 64 << 10;

/// A change that a thread has made to a path.
#[derive(Debug)]
pub(super) struct Notification {
    pub path: String,
    pub thread: u32,
    /// The path is a directory that was created, deleted or renamed.
    pub is_whole_tree: bool,
    pub is_moved_out: bool,
    pub is_moved_in: bool,
}

#[derive(Debug, Default)]
pub(super) struct Notifications {
    /// By device number, because a group that watches a btrfs subvolume can watch nothing outside it.
    groups: HashMap<u64, Groups>,
    directories: HashMap<Vec<u8>, String>,
}

#[derive(Debug)]
struct Groups {
    changes: Fanotify,
    /// Reports lockkeeper's own opening of a directory, which reveals the directory's file handle.
    openings: Fanotify,
}

impl Groups {
    fn new() -> io::Result<Self> {
        // Without CAP_SYS_ADMIN the kernel hides the threads. Asking for them then fails.
        let flags = InitFlags::FAN_CLOEXEC
            | InitFlags::FAN_NONBLOCK
            | InitFlags::FAN_REPORT_TID
            | InitFlags::FAN_UNLIMITED_MARKS
            | REPORT_DIRECTORY_AND_NAME;
        let group = || Fanotify::init(flags, EventFFlags::O_RDONLY);
        Ok(Self { changes: group()?, openings: group()? })
    }
}

impl Notifications {
    /// Watches the entries of the directory `path`, if it exists.
    pub fn watch(&mut self, root: &mut SystemRoot, path: &str) -> io::Result<()> {
        let Some(directory) = ignore_not_found(root.open_directory(path))? else { return Ok(()) };
        let Groups { changes, openings } = match self.groups.entry(directory.metadata()?.dev()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Groups::new()?),
        };
        let mark = |group: &Fanotify, flags, mask: MaskFlags| {
            group.mark(flags, mask | MaskFlags::FAN_ONDIR, &directory, None::<&str>)
        };
        mark(openings, MarkFlags::FAN_MARK_ADD, MaskFlags::FAN_OPEN)?;
        File::open(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&directory)))?;
        mark(openings, MarkFlags::FAN_MARK_REMOVE, MaskFlags::FAN_OPEN)?;
        let mut opened = Vec::new();
        read_events(openings, &mut opened);
        let own = opened.into_iter().find(|event| event.thread == own_thread());
        self.directories.insert(own.ok_or(io::ErrorKind::Unsupported)?.directory, path.to_owned());
        let writes = MaskFlags::FAN_MODIFY | MaskFlags::FAN_ATTRIB | MaskFlags::FAN_EVENT_ON_CHILD;
        Ok(mark(changes, MarkFlags::FAN_MARK_ADD, ENTRY_CHANGES | writes)?)
    }

    /// Returns the changes since the last call, and whether these are all.
    pub fn read(&self) -> (Vec<Notification>, bool) {
        let (mut events, mut are_all) = (Vec::new(), true);
        for groups in self.groups.values() {
            are_all &= read_events(&groups.changes, &mut events);
        }
        let mut notifications = Vec::new();
        for Event { mask, thread, directory, name } in events {
            // An event on a directory itself has the name `.`, also if only its parent is watched.
            let path = match (self.directories.get(&directory), name.as_slice()) {
                (Some(directory), b".") => directory.clone(),
                (Some(directory), name) => format!("{directory}/{}", percent_encode_bytes(name)),
                (None, name) => {
                    are_all &= name == b".";
                    continue;
                }
            };
            notifications.push(Notification {
                path,
                thread,
                is_whole_tree: mask.contains(MaskFlags::FAN_ONDIR)
                    && mask.intersects(ENTRY_CHANGES),
                is_moved_out: mask.contains(MaskFlags::FAN_MOVED_FROM),
                is_moved_in: mask.contains(MaskFlags::FAN_MOVED_TO),
            });
        }
        (notifications, are_all)
    }
}

pub(super) fn own_thread() -> u32 {
    rustix::thread::gettid().as_raw_pid().unsigned_abs()
}

#[derive(Debug, PartialEq, Eq)]
pub struct Event {
    mask: MaskFlags,
    thread: u32,
    /// The id of the file system, and the file handle.
    pub directory: Vec<u8>,
    pub name: Vec<u8>,
}

/// Appends the queued events, and returns whether these are all.
fn read_events(group: &Fanotify, events: &mut Vec<Event>) -> bool {
    let (mut are_all, mut buffer) = (true, vec![0; READ_BYTES]);
    for _ in 0..MAX_READS {
        match rustix::io::read(group, &mut buffer) {
            Ok(length) => are_all &= parse_events(&buffer[..length], events).is_some(),
            Err(Errno::AGAIN) => return are_all,
            Err(_) => break,
        }
    }
    false
}

/// Parses `fanotify_event_metadata` structures, each followed by a `fanotify_event_info_fid`. Returns
/// `None` at an event without a name, such as the one for a full queue.
pub fn parse_events(mut bytes: &[u8], events: &mut Vec<Event>) -> Option<()> {
    let number =
        |bytes: &[u8], at: usize| Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
    while !bytes.is_empty() {
        let (event, rest) = bytes.split_at_checked(number(bytes, 0)? as usize)?;
        let header_length = u16::from_ne_bytes(*event.get(6..)?.first_chunk()?);
        // The record's own header has four bytes. The id has eight, as do the handle's length and type.
        let record = event.get(usize::from(header_length) + 4..)?;
        let handle_end = (number(record, 8)? as usize).checked_add(16)?;
        let (directory, name) = record.split_at_checked(handle_end)?;
        events.push(Event {
            mask: MaskFlags::from_bits_retain(u64::from_ne_bytes(*event.get(8..)?.first_chunk()?)),
            thread: number(event, 20)?,
            directory: directory.to_vec(),
            name: name.split(|byte| *byte == 0).next()?.to_vec(),
        });
        bytes = rest;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(42), ..ProptestConfig::default() })]

        #[test]
        fn an_event_is_parsed_whole_or_not_at_all(handle: Vec<u8>, name in "[^\0]{1,40}", thread: u32, cut in 1_usize..60) {
            let handle_length = u32::try_from(handle.len()).unwrap().to_ne_bytes();
            let directory = [&[7; 8][..], &handle_length, &[1; 4], &handle].concat();
            let length = u32::try_from(29 + directory.len() + name.len()).unwrap().to_ne_bytes();
            let mask = MaskFlags::FAN_MODIFY;
            let header = [&length[..], &[3, 0], &24_u16.to_ne_bytes(), &mask.bits().to_ne_bytes(), &[255; 4], &thread.to_ne_bytes()];
            let bytes = [&header.concat()[..], &[2, 0, 0, 0], &directory, name.as_bytes(), &[0]].concat();
            let mut events = Vec::new();
            prop_assert!(parse_events(&bytes[..cut.min(bytes.len() - 1)], &mut events).is_none());
            prop_assert!(parse_events(&bytes, &mut events).is_some());
            prop_assert_eq!(events, [Event { mask, thread, directory, name: name.into_bytes() }]);
        }
    }
}

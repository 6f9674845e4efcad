//! Tunes the allocator, and returns its free memory to the system.
//!
//! The allocator returns memory only a second after the memory was freed, and only during later
//! allocations. So an idle node would keep what a snapshot has needed, and a busy one could exceed
//! its limit with memory that it no longer uses.

use std::thread;
use std::time::Duration;

use crate::memory::pressure::UNENFORCED;
use crate::memory::process::resident_bytes;

const INTERVAL: Duration = Duration::from_secs(1);
/// A process purges this often only above three quarters of its limit, because purged pages fault
/// when they are used again.
const SHORT_INTERVAL: Duration = Duration::from_millis(20);

/// A thread that frees a block takes the block's page back, up to this many pages of each size.
/// Only a page's owner reuses its free blocks. Without a limit, the threads that apply entries own
/// most of the store's pages, so a defragmentation on another thread doubles the memory.
const OWNED_PAGES: std::ffi::c_long = 4;

pub(super) fn start(limit: Option<u64>) {
    mimalloc::option_set(mimalloc::sys::mi_option_page_max_reclaim, OWNED_PAGES);

    let run = move || {
        let mut waited = Duration::ZERO;
        loop {
            let percent = |(resident, limit)| resident * 100 / limit;
            let used = resident_bytes().zip(limit).map_or(0, percent);
            if waited >= INTERVAL || (75..UNENFORCED).contains(&used) {
                mimalloc::collect(true);
                waited = Duration::ZERO;
            }

            let pause = match used {
                50..UNENFORCED => SHORT_INTERVAL,
                _ => INTERVAL,
            };
            thread::sleep(pause);
            waited += pause;
        }
    };
    // Without this thread, the node only takes more memory.
    let _ = thread::Builder::new().name("purge".into()).spawn(run);
}

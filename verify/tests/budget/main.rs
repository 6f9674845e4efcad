//! Shows that no request takes more memory or CPU time than the store's budget allows.
//!
//! Every command of the command tables runs on the largest data of its type: alone, repeated in a
//! transaction, and repeated in a script. A command without a case fails the test. Native steps
//! and etcd requests run likewise, alone and repeated.
//!
//! The store has the smallest memory budget, and a hundredth of the work, so that the limit is
//! reached sooner. `RAFTKV_BUDGET_FULL=1` gives it the full work, which takes hours unless
//! `RAFTKV_BUDGET_ONLY=NAME,...` selects the cases that begin with these names. With `--nocapture`,
//! each test prints its worst cases.

mod cases;
mod data;
mod etcd;
mod front_end;
mod limits;
mod measure;
mod native;
mod redis;

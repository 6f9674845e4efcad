//! The process's memory and CPU time, from `/proc`. On other systems they are 0.

use std::path::Path;

/// Some fields of a `stat` file, numbered as in its manual.
fn stat<const N: usize>(path: &Path, fields: [usize; N]) -> [u64; N] {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    // The second field is the program's name in parentheses, which may contain spaces.
    let (_, rest) = text.rsplit_once(')').unwrap_or_default();
    let field = |number: usize| rest.split_whitespace().nth(number - 3)?.parse().ok();
    fields.map(|number| field(number).unwrap_or(0))
}

/// The fields of `INFO cpu`, in seconds. `main_thread` is that thread's directory in `/proc`.
pub fn cpu_times(main_thread: &Path) -> impl Iterator<Item = (&'static str, f64)> + use<> {
    let names = [
        "used_cpu_sys",
        "used_cpu_user",
        "used_cpu_sys_children",
        "used_cpu_user_children",
        "used_cpu_sys_main_thread",
        "used_cpu_user_main_thread",
    ];

    let process = stat(Path::new("/proc/self/stat"), [15, 14, 17, 16]);
    let ticks = process.into_iter().chain(stat(&main_thread.join("stat"), [15, 14]));
    let per_second = rustix::param::clock_ticks_per_second() as f64;
    names.into_iter().zip(ticks.map(move |ticks| ticks as f64 / per_second))
}

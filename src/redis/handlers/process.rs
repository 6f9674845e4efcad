//! The process's memory and CPU time, from `/proc`. On other systems they are 0.

/// Some fields of a `stat` file, numbered as in its manual.
fn stat<const N: usize>(path: &str, fields: [usize; N]) -> [u64; N] {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    // The second field is the program's name in parentheses, which may contain spaces.
    let (_, rest) = text.rsplit_once(')').unwrap_or_default();
    let field = |number: usize| rest.split_whitespace().nth(number - 3)?.parse().ok();
    fields.map(|number| field(number).unwrap_or(0))
}

/// The fields of `INFO cpu`, in seconds. The main thread is the caller: the event loop.
pub fn cpu_times() -> impl Iterator<Item = (&'static str, f64)> {
    let names = [
        "used_cpu_sys",
        "used_cpu_user",
        "used_cpu_sys_children",
        "used_cpu_user_children",
        "used_cpu_sys_main_thread",
        "used_cpu_user_main_thread",
    ];

    let process = stat("/proc/self/stat", [15, 14, 17, 16]);
    let ticks = process.into_iter().chain(stat("/proc/thread-self/stat", [15, 14]));
    let per_second = rustix::param::clock_ticks_per_second() as f64;
    names.into_iter().zip(ticks.map(move |ticks| ticks as f64 / per_second))
}

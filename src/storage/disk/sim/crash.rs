//! Decides which unsynced changes survive a simulated power failure.

/// What a power failure does to unsynced writes and changes of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// By chance, each write is kept, lost or torn, and each change of a name is kept or lost.
    Chance,
    /// All unsynced writes and changes of names are kept.
    Kept,
    /// All unsynced writes and changes of names are lost.
    Lost,
}

/// Decides whether one unsynced change survives the crash.
pub(super) fn kept(outcome: Outcome, random: &mut u64) -> bool {
    match outcome {
        Outcome::Chance => next(random).is_multiple_of(2),
        Outcome::Kept => true,
        Outcome::Lost => false,
    }
}

/// The next random number, from the splitmix64 sequence.
pub(super) fn next(random: &mut u64) -> u64 {
    *random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *random;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

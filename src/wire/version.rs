//! The supported protocol versions.

pub(super) const CURRENT: u16 = 4;
pub(super) const V3: u16 = 3;

/// The version that the other side of a connection speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// The current version.
    #[default]
    Present,
    /// The version of release 0.1.0: [`v3`](crate::wire::v3).
    V3,
}

impl Version {
    /// The number in a hello.
    pub fn number(self) -> u16 {
        match self {
            Self::Present => CURRENT,
            Self::V3 => V3,
        }
    }
}

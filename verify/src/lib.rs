//! Whole-system tests of raftkv. This crate is not shipped.
//!
//! | module | contents |
//! | --- | --- |
//! | [`course`] | the MIT 6.5840 test scenarios, in virtual time and on threads |
//! | [`sim`] | deterministic simulation of whole clusters from a seed |
//! | [`soak`] | real processes under real faults |

#![cfg_attr(not(test), warn(clippy::unwrap_used))]

pub mod course;
pub mod sim;
pub mod soak;

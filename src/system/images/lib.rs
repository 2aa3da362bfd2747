//! A/B updates with whole-system images: stages an image in one of two slots, boots it once on
//! trial, and then confirms it or falls back. The ordinary installation beside the slots is called
//! the *base system*.
//!
//! [`storage`] defines the layout on disk, [`slots`] the operations, and [`image_plan`] connects
//! them to the update cycle.

pub mod image_plan;
pub mod slots;
pub mod storage;

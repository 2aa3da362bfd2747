//! Whole systems as images in slots: staging an image, trying it once, and keeping or leaving it.
//!
//! [`storage`] is the layout on disk, [`slots`] the operations, and [`image_plan`] their part in an update.

pub mod image_plan;
pub mod slots;
pub mod storage;

//! Whole systems in image slots: staging, trying, and keeping or leaving them.

pub mod arrival;
pub mod image_plan;
pub mod image_slots;

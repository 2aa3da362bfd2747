//! Staging, trial boots, confirmation and rollback of system images in image slots.

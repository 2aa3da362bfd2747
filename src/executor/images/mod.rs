//! Whole systems in image slots: staging, trying, and keeping or leaving them.

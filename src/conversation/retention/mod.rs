//! How content leaves a cluster: erasure, expiry, archiving and trimming.

pub(crate) mod absent_archive;
pub(crate) mod done_erasures;
pub(crate) mod due;
pub(crate) mod erasure;
pub(crate) mod identity;
pub(crate) mod overdue;
pub(crate) mod restored_erasures;
pub(crate) mod trims;
pub(crate) mod watermarks;

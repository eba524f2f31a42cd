//! Tests of the conversation core as a whole: plain models to compare with, properties, and golden bytes.

mod auto;
mod bounds;
mod codecs;
mod copies;
mod event_ids;
mod forks;
mod generate;
mod golden;
mod model;
mod obligations;
mod preconditions;
mod properties;
mod queue;
mod reasoning;
mod replacing;
mod stable_prefix;
mod summaries;
mod window_model;

use crate::testing::*;

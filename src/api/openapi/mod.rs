//! The means to describe an operation of the API document, and the schemas of its bodies. Each operation is
//! described next to its handler, and `routes::document` collects them.

mod operation;
pub(crate) mod schema;

pub(crate) use self::operation::{Kind, Operation, OperationDraft, body, describe};

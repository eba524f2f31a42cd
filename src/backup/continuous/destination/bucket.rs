//! A destination in object storage.

use std::error::Error;
use std::io::Read;
use std::iter::successors;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use object_store::client::HttpError;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, RetryError};
use tokio::time::{Instant, sleep};

use super::rejection::{OTHER_REGION, Operation, Rejection};
use super::{Catalog, Name, PART_BYTES, next_part, parts};
use crate::backup::{StorageError, StorageFault};

/// Maximum number of parts of one upload, in both S3 and Google Cloud Storage.
const PARTS_MAX: u64 = 10_000;
/// How long a new file may be absent from listings. Some stores update them with a delay.
const LISTED_WITHIN: Duration = Duration::from_secs(60);
const LISTED_POLL: Duration = Duration::from_secs(2);

pub(super) struct Bucket {
    /// Confined to the destination's prefix.
    pub(super) store: Box<dyn ObjectStore>,
    /// The variables from which credentials are taken.
    pub(super) credential_variables: &'static str,
    /// Whether those variables are set. If not, the platform is asked for credentials.
    pub(super) has_credentials: bool,
    /// The values of the settings that no error may contain.
    pub(super) secrets: Vec<String>,
}

impl Bucket {
    pub(super) async fn list(&self) -> Result<Catalog, StorageError> {
        // The delimiter leaves out longer prefixes, which may be the destinations of other clusters.
        let listed = self
            .store
            .list_with_delimiter(None)
            .await
            .map_err(|error| self.describe(Operation::List, &error))?;
        let mut catalog = Catalog::default();
        for object in listed.objects {
            if let Some(name) = Name::parse(object.location.as_ref()) {
                catalog.insert(name, object.size);
            }
        }
        Ok(catalog)
    }

    /// Stores a file, and fails unless the bucket then lists it. A restore finds only what is listed.
    pub(super) async fn write(
        &self,
        name: &Name,
        source: &mut dyn Read,
        size: u64,
    ) -> Result<(), StorageError> {
        self.put(name, source, size).await?;
        let deadline = Instant::now() + LISTED_WITHIN;
        while !self.list().await?.contains(name) {
            if Instant::now() >= deadline {
                return Err(StorageFault::Other.because(format!(
                    "the storage has accepted {name}, but does not list it after {} seconds, so no restore would \
                     find it: check the endpoint, and whether it expects the bucket's name in the host",
                    LISTED_WITHIN.as_secs()
                )));
            }
            sleep(LISTED_POLL).await;
        }
        Ok(())
    }

    async fn put(&self, name: &Name, source: &mut dyn Read, size: u64) -> Result<(), StorageError> {
        let failed = |error: object_store::Error| self.describe(Operation::Write, &error);
        let mut payload = |part| {
            next_part(source, part)
                .map(PutPayload::from)
                .map_err(|error| StorageFault::Other.because(error.to_string()))
        };
        if size <= PART_BYTES {
            return self.store.put(&path_of(name), payload(0..size)?).await.map(drop).map_err(failed);
        }
        let mut upload = self.store.put_multipart(&path_of(name)).await.map_err(failed)?;
        let uploading = async {
            for part in parts(size, PART_BYTES.max(size.div_ceil(PARTS_MAX))) {
                upload.put_part(payload(part)?).await.map_err(failed)?;
            }
            upload.complete().await.map(drop).map_err(failed)
        };
        let uploaded = uploading.await;
        if uploaded.is_err() {
            // If this fails too, the bucket's lifecycle rule removes the parts.
            let _ = upload.abort().await;
        }
        uploaded
    }

    pub(super) async fn read(&self, name: &Name, part: Range<u64>) -> Result<Bytes, StorageError> {
        self.store
            .get_range(&path_of(name), part)
            .await
            .map_err(|error| self.describe(Operation::Other, &error))
    }

    pub(super) async fn delete(&self, name: &Name) -> Result<(), StorageError> {
        match self.store.delete(&path_of(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.describe(Operation::Other, &error)),
        }
    }

    fn describe(&self, operation: Operation, error: &object_store::Error) -> StorageError {
        let request = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>());
        let mut described = match request.map(|request| (request.status(), request.body())) {
            Some((Some(status), body)) => Rejection { operation, status, body: body.unwrap_or_default() }
                .describe(self.credential_variables, &self.secrets),
            // S3 rejects a region by a redirect without a location, for which the client reports no status.
            Some((None, _)) if !causes(error).any(|cause| cause.is::<HttpError>()) => {
                StorageFault::Other.because(OTHER_REGION)
            }
            Some((None, _)) => StorageFault::Unreachable
                .because(format!("the request to the storage failed: {}", root_cause(error))),
            None => StorageFault::Other.because(root_cause(error).to_string()),
        };
        if !self.has_credentials {
            described.text +=
                &format!(". Without {}, the platform must provide credentials", self.credential_variables);
        }
        described
    }
}

fn path_of(name: &Name) -> Path {
    Path::from(name.to_string())
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    successors(Some(error as &(dyn Error + 'static)), |&cause| cause.source())
}

pub(super) fn root_cause(error: &object_store::Error) -> &(dyn Error + 'static) {
    causes(error).last().unwrap_or(error)
}

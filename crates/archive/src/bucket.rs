//! The requests to an S3 bucket: their credentials, their time limits and their repetition.
//!
//! Every request has a limit, and a failure only costs that request: a large object is written in parts, and a
//! read goes on where it broke off. All requests may be repeated, because an object never changes.

use std::{
    cell::{Cell, RefCell},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::{
    ClientConfigKey, GetOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key},
    client::{HttpError, HttpErrorKind},
    multipart::MultipartStore as _,
    path::Path,
    prefix::PrefixStore,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{Error, Location, error::cause_of, location::S3};

/// The time without an answer after which a request counts as stalled.
const STALL: Duration = Duration::from_secs(15);
/// The rate, in bytes per second, at which the size of an upload adds to [`STALL`]. The limit of a repeated upload
/// grows to [`LIMIT_FACTOR_MAX`] times that, for slower links.
const UPLOAD_RATE: usize = 256 << 10;
const LIMIT_FACTOR_MAX: u32 = 4;
/// The size of a part. An object of up to two parts is written with one request.
const PART_BYTES: usize = 8 << 20;
/// The number of times that the library repeats a request by itself, which takes about two seconds.
const QUICK_RETRIES: usize = 5;
/// The first and the longest pause before a call is repeated.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));

/// A function that decides if an [interrupted](Error::Interrupted) request is repeated. It gets the error, and the
/// time for which the request has made no progress.
pub(crate) type Patience = Arc<dyn Fn(&Error, Duration) -> bool + Send + Sync>;

/// The connections to a bucket.
pub(crate) struct Bucket {
    location: Location,
    /// The client for requests with little data, each of which may take [`STALL`].
    pub brief: Arc<PrefixStore<AmazonS3>>,
    /// The client for the data of objects, whose callers set the limits.
    transfers: PrefixStore<AmazonS3>,
    /// True once a connection was made. Until then, a server that cannot be reached is taken for a wrong address.
    was_reached: AtomicBool,
}

impl Bucket {
    /// Prepares the clients from the `AWS_` variables, without sending anything.
    pub fn new(location: &Location, s3: &S3) -> Result<Self, Error> {
        // The HTTP client takes the default provider. An error means that there already is one.
        #[allow(deprecated, reason = "ring has no post-quantum key exchange, but needs only a C compiler")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let retry =
            RetryConfig { max_retries: QUICK_RETRIES, retry_timeout: STALL / 2, ..Default::default() };
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(&s3.bucket).with_retry(retry);
        builder = builder.with_disable_bulk_delete(true);
        let given = |key| builder.get_config_value(&key).filter(|value| !value.is_empty());
        let asks_for_role = (given(Key::AccessKeyId).is_none() || given(Key::SecretAccessKey).is_none())
            && given(Key::SkipSignature).is_none_or(|skips| skips != "true");
        let endpoint =
            s3.endpoint.clone().or_else(|| given(Key::S3Endpoint)).or_else(|| given(Key::Endpoint));
        let is_plain = endpoint.is_some_and(|url| url.starts_with("http://"));
        if let Some(endpoint) = &s3.endpoint {
            // The location may come from the cluster state, and a role's token would go to whatever it names.
            if asks_for_role {
                return Err(Error::NeedsCredentials(location.to_string()));
            }
            builder = builder.with_config(Key::S3Endpoint, endpoint).with_allow_http(is_plain);
        }
        if is_plain && !asks_for_role {
            builder = builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true");
        }
        if let Some(region) = &s3.region {
            builder = builder.with_region(region);
        }
        let build = |builder: AmazonS3Builder, limit: String| {
            let built = builder.with_config(Key::Client(ClientConfigKey::Timeout), limit).build();
            built.map_err(|error| Error::of_store(location, "", &error))
        };
        let brief = build(builder.clone(), format!("{}s", STALL.as_secs()))?;
        let transfers = build(builder.with_credentials(brief.credentials().clone()), "1d".to_owned())?;
        let [brief, transfers] =
            [brief, transfers].map(|client| PrefixStore::new(client, s3.prefix.as_str()));
        Ok(Self { location: location.clone(), brief: Arc::new(brief), transfers, was_reached: false.into() })
    }

    pub async fn put(&self, name: &str, bytes: Bytes, patience: &Patience) -> Result<(), Error> {
        let path = &Path::from(name);
        if bytes.len() <= 2 * PART_BYTES {
            let put = || self.transfers.put(path, bytes.clone().into());
            return self.upload(bytes.len(), patience, put).await.map(drop);
        }
        let id = &self.repeat("", patience, || self.brief.create_multipart(path)).await?;
        let written = async {
            let mut parts = Vec::new();
            for (number, part) in bytes.chunks(PART_BYTES).enumerate() {
                let put = || self.transfers.put_part(path, id, number, bytes.slice_ref(part).into());
                parts.push(self.upload(part.len(), patience, put).await?);
            }
            let complete = || async {
                let Err(error) = self.transfers.complete_multipart(path, id, parts.clone()).await else {
                    return Ok(());
                };
                // The server has forgotten the upload if only the answer to an earlier attempt was lost.
                match self.brief.head(path).await {
                    Ok(found) if found.size == bytes.len() as u64 => Ok(()),
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => Err(error),
                    Err(error) => Err(error),
                }
            };
            self.upload(PART_BYTES, patience, complete).await
        };
        let written = written.await;
        if written.is_err() {
            let _ = self.brief.abort_multipart(path, id).await;
        }
        written
    }

    /// Reads an object, or returns `None` if it has more than `bytes_max`.
    pub async fn get(
        &self,
        name: &str,
        bytes_max: u64,
        patience: &Patience,
    ) -> Result<Option<Vec<u8>>, Error> {
        let path = Path::from(name);
        let read = RefCell::new(Vec::new());
        let length = || read.borrow().len() as u64;
        // Each call adds to `read`, and returns the length of the object.
        let read_more = || async {
            let before = length();
            let options = GetOptions::new().with_range((before > 0).then_some(before..));
            let found = unless_stalled(self.transfers.get_opts(&path, options)).await?;
            let size = found.meta.size;
            let mut chunks = found.into_stream();
            while length() < size && size <= bytes_max {
                match unless_stalled(chunks.try_next()).await {
                    Ok(Some(chunk)) => read.borrow_mut().extend_from_slice(&chunk),
                    // The caller goes on with all of its patience.
                    _ if length() > before => break,
                    ended => return Err(ended.err().unwrap_or_else(stalled)),
                }
            }
            Ok(size)
        };
        loop {
            match self.repeat(name, patience, &read_more).await? {
                size if size > bytes_max => return Ok(None),
                size if size <= length() => return Ok(Some(read.take())),
                _ => {}
            }
        }
    }

    async fn upload<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        bytes: usize,
        patience: &Patience,
        call: impl Fn() -> F,
    ) -> Result<T, Error> {
        let limit = STALL + Duration::from_secs((bytes / UPLOAD_RATE) as u64);
        let factor = Cell::new(1);
        let limited = || async {
            timeout(limit * factor.get(), call()).await.unwrap_or_else(|_| {
                // A small upload is not slow, but stalled.
                if bytes >= UPLOAD_RATE {
                    factor.set(LIMIT_FACTOR_MAX.min(2 * factor.get()));
                }
                Err(stalled())
            })
        };
        self.repeat("", patience, limited).await
    }

    /// Makes a call until it succeeds, fails for good, or `patience` ends. `name` is the object that it reads.
    pub async fn repeat<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        name: &str,
        patience: &Patience,
        call: impl Fn() -> F,
    ) -> Result<T, Error> {
        let began = Instant::now();
        let mut pause = PAUSES.0;
        loop {
            let outcome = call().await;
            let failure = outcome.as_ref().err().and_then(cause_of::<reqwest::Error>);
            let is_connected = !failure.is_some_and(reqwest::Error::is_connect);
            let was_reached = self.was_reached.fetch_or(is_connected, Relaxed) || is_connected;
            match outcome.map_err(|error| Error::of_store(&self.location, name, &error)) {
                Err(Error::Interrupted { archive, cause }) if !was_reached => {
                    return Err(Error::Unavailable { archive, cause });
                }
                Err(error @ Error::Interrupted { .. }) if patience(&error, began.elapsed()) => {}
                outcome => return outcome,
            }
            sleep(pause).await;
            pause = PAUSES.1.min(2 * pause);
        }
    }
}

async fn unless_stalled<T>(call: impl Future<Output = object_store::Result<T>>) -> object_store::Result<T> {
    timeout(STALL, call).await.unwrap_or_else(|_| Err(stalled()))
}

fn stalled() -> object_store::Error {
    let error = HttpError::new(HttpErrorKind::Timeout, std::io::Error::other("no answer in time"));
    object_store::Error::Generic { store: "S3", source: Box::new(error) }
}

//! Reads and writes whole objects in a directory or an S3 bucket, through `object_store`.
//!
//! The calls block, and the I/O runs on a runtime of its own, so that a slow store cannot delay a node's thread.

use std::{
    collections::BTreeMap,
    error::Error as _,
    io,
    sync::{Arc, LazyLock},
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    ObjectStore, ObjectStoreExt as _, RetryConfig, aws::AmazonS3Builder, local::LocalFileSystem, path::Path,
    prefix::PrefixStore,
};
use tokio::runtime::{Builder, Runtime};

use crate::{Error, Location, location::Kind};

/// The number of times that a failed S3 request is repeated, and the time after which it is not.
const RETRIES: usize = 5;
const RETRY_FOR: Duration = Duration::from_secs(10);

static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).thread_name("archive").enable_all().build()
});

/// A directory or bucket with the archives of any number of clusters.
#[derive(Clone)]
pub struct Store {
    location: Location,
    objects: Arc<dyn ObjectStore>,
}

impl Store {
    /// Prepares access to a store. A directory must exist: creating it would hide a disk that is not mounted.
    /// S3 credentials come from the `AWS_` variables, or else from the machine's role.
    pub fn open(location: &Location) -> Result<Self, Error> {
        check_directory(location)?;
        let objects = connect(&location.kind).map_err(|error| explain(location, "", &error))?;
        Ok(Self { location: location.clone(), objects })
    }

    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Returns the ids of the clusters that have a folder here.
    pub fn clusters(&self) -> Result<Vec<String>, Error> {
        let is_cluster =
            |name: &String| name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        Ok(self.folders("")?.into_iter().filter(is_cluster).collect())
    }

    /// Creates an object. It is either absent or whole, and durable once this returns.
    pub(crate) fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        self.run(name, self.objects.put(&Path::from(name), bytes.into())).map(drop)
    }

    /// Reads an object. One of more than `bytes_max` counts as damaged.
    pub(crate) fn get(&self, name: &str, bytes_max: u64) -> Result<Vec<u8>, Error> {
        let found = self.run(name, self.objects.get(&Path::from(name)))?;
        if found.meta.size > bytes_max {
            return Err(Error::Damaged(name.to_owned()));
        }
        self.run(name, found.bytes()).map(Vec::from)
    }

    /// Returns the length of each object below a folder, by its path from there.
    pub(crate) fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, Error> {
        let listed = self.objects.list(Some(&Path::from(folder))).map_ok(|object| {
            let name = object.location.as_ref().get(folder.len() + 1..).unwrap_or_default();
            (name.to_owned(), object.size)
        });
        self.run("", listed.try_collect())
    }

    /// Returns the names of the folders directly below a folder.
    pub(crate) fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let listed = self.run("", self.objects.list_with_delimiter(Some(&Path::from(folder))))?;
        Ok(listed.common_prefixes.iter().filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    /// Deletes objects. Those that are missing already are no error.
    pub(crate) fn delete(&self, names: impl IntoIterator<Item = String>) -> Result<(), Error> {
        let paths: Vec<_> = names.into_iter().map(|name| Ok(Path::from(name))).collect();
        let delete = async {
            let deleted = self.objects.delete_stream(stream::iter(paths).boxed());
            let outcomes: Vec<_> = deleted.collect().await;
            let mut errors = outcomes.into_iter().filter_map(Result::err);
            errors.find(|error| !matches!(error, object_store::Error::NotFound { .. })).map_or(Ok(()), Err)
        };
        self.run("", delete)
    }

    /// Deletes a folder with all that is in it.
    pub(crate) fn delete_folder(&self, folder: &str) -> Result<(), Error> {
        let Some(root) = self.location.directory() else {
            return self.delete(self.list(folder)?.into_keys().map(|name| format!("{folder}/{name}")));
        };
        // A directory also has the temporary files of interrupted writes, which no listing shows.
        match std::fs::remove_dir_all(root.join(folder)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.unavailable(&error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn unavailable(&self, cause: &io::Error) -> Error {
        Error::Unavailable { archive: self.location.to_string(), cause: cause.to_string() }
    }

    fn run<T>(&self, name: &str, call: impl Future<Output = object_store::Result<T>>) -> Result<T, Error> {
        check_directory(&self.location)?;
        let runtime = RUNTIME.as_ref().map_err(|error| self.unavailable(error))?;
        runtime.block_on(call).map_err(|error| explain(&self.location, name, &error))
    }
}

fn connect(kind: &Kind) -> object_store::Result<Arc<dyn ObjectStore>> {
    match kind {
        Kind::Directory(path) => Ok(Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true))),
        Kind::S3 { bucket, prefix, endpoint, region } => {
            // The HTTP client takes the default provider. An error means that there already is one.
            #[allow(
                deprecated,
                reason = "ring has no post-quantum key exchange, but needs only a C compiler"
            )]
            let _ = rustls::crypto::ring::default_provider().install_default();
            let retry =
                RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_FOR, ..RetryConfig::default() };
            let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
            if let Some(endpoint) = endpoint {
                builder = builder.with_endpoint(endpoint).with_allow_http(endpoint.starts_with("http://"));
            }
            if let Some(region) = region {
                builder = builder.with_region(region);
            }
            Ok(Arc::new(PrefixStore::new(builder.build()?, prefix.as_str())))
        }
    }
}

fn check_directory(location: &Location) -> Result<(), Error> {
    match location.directory() {
        Some(path) if !path.is_dir() => Err(Error::NoDirectory(path.display().to_string())),
        _ => Ok(()),
    }
}

/// Converts an error of a call for the object `name`, which is empty if the call was for several.
fn explain(location: &Location, name: &str, error: &object_store::Error) -> Error {
    let archive = location.to_string();
    let causes = || std::iter::successors(error.source(), |&cause| cause.source());
    let kind = causes().find_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
    // S3 servers name the cause in the XML of their reply.
    let text = error.to_string();
    let code =
        text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")).map(|(code, _)| code);
    match (error, kind, code) {
        (_, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded), _) => Error::Full(archive),
        (_, _, Some(code)) if code.contains("Quota") || code.contains("StorageFull") => Error::Full(archive),
        (_, _, Some("NoSuchBucket")) => Error::Unavailable { archive, cause: "no such bucket".to_owned() },
        (object_store::Error::NotFound { .. }, ..) if !name.is_empty() => Error::Missing(name.to_owned()),
        (object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. }, ..)
        | (_, Some(io::ErrorKind::PermissionDenied), _)
        | (_, _, Some("AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch")) => {
            Error::Denied(archive)
        }
        (_, _, Some(code)) => Error::Unavailable { archive, cause: code.to_owned() },
        _ => {
            let cause = causes().last().map_or(text, ToString::to_string);
            Error::Unavailable { archive, cause: cause.lines().next().unwrap_or_default().to_owned() }
        }
    }
}

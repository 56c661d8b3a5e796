//! Reads and writes whole objects in a directory or an S3 bucket, through `object_store`.
//!
//! The calls block, and the I/O runs on a runtime of its own, so that a slow store cannot delay a node's thread.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, LazyLock},
    time::Duration,
};

use futures::{TryStreamExt as _, stream};
use object_store::{ObjectStore, ObjectStoreExt as _, local::LocalFileSystem, path::Path};
use tokio::runtime::{Builder, Runtime};

use crate::{
    Area, Error, Location,
    bucket::{Bucket, Patience},
    directory,
    location::Kind,
};

/// The number of objects that are deleted at once.
const DELETES_AT_ONCE: usize = 16;
/// The time in which another machine gives a folder that it has just created its mode.
const NEW_FOLDER_PAUSE: Duration = Duration::from_millis(200);

static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).thread_name("archive").enable_all().build()
});

/// A directory or bucket with the archives of any number of clusters.
#[derive(Clone)]
pub struct Store {
    location: Location,
    /// The access for listing and deleting, and for reading from a directory.
    objects: Arc<dyn ObjectStore>,
    bucket: Option<Arc<Bucket>>,
    patience: Patience,
}

impl Store {
    /// Prepares access to a store. A directory must exist: creating it would hide a disk that is not mounted.
    /// S3 credentials come from the `AWS_` variables, or without an endpoint from the machine's role.
    pub fn open(location: &Location) -> Result<Self, Error> {
        check_directory(location)?;
        let (objects, bucket): (Arc<dyn ObjectStore>, _) = match &location.kind {
            Kind::Directory(path) => {
                let files = LocalFileSystem::new_with_prefix(path);
                let files = files.map_err(|error| Error::of_store(location, "", &error))?;
                (Arc::new(files.with_fsync(true)), None)
            }
            Kind::S3(s3) => {
                let bucket = Bucket::new(location, s3)?;
                (bucket.brief.clone(), Some(Arc::new(bucket)))
            }
        };
        Ok(Self { location: location.clone(), objects, bucket, patience: Arc::new(|_, _| false) })
    }

    /// Makes the store repeat an [interrupted](Error::Interrupted) request while `patience` returns true. It gets
    /// the error, and the time for which the request has made no progress. By default a request is only repeated
    /// for about two seconds.
    pub fn repeating(self, patience: impl Fn(&Error, Duration) -> bool + Send + Sync + 'static) -> Self {
        Self { patience: Arc::new(patience), ..self }
    }

    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Returns the ids of the clusters that have begun a backup here.
    pub fn clusters(&self) -> Result<Vec<String>, Error> {
        let is_cluster =
            |name: &String| name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mut clusters = Vec::new();
        for cluster in self.folders("")?.into_iter().filter(is_cluster) {
            if self.folders(&cluster)?.iter().any(|folder| folder != Area::Probe.folder()) {
                clusters.push(cluster);
            }
        }
        Ok(clusters)
    }

    /// Creates an object. It is either absent or whole, and durable once this returns.
    pub(crate) fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        if let Some(bucket) = &self.bucket {
            return self.run(bucket.put(name, bytes.into(), &self.patience));
        }
        let root = self.location.directory().expect("a store without a bucket is a directory");
        let put = || directory::put(root, name, &bytes);
        self.run(async {
            let mut written = put();
            if written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
                tokio::time::sleep(NEW_FOLDER_PAUSE).await;
                written = put();
            }
            written.or_else(|error| check_directory(&self.location).and(Err(self.failure(&error))))
        })
    }

    /// Reads an object. One of more than `bytes_max` counts as damaged.
    pub(crate) fn get(&self, name: &str, bytes_max: u64) -> Result<Vec<u8>, Error> {
        let read = match &self.bucket {
            Some(bucket) => self.run(bucket.get(name, bytes_max, &self.patience)),
            None => self.run(self.call(name, || async {
                let found = self.objects.get(&Path::from(name)).await?;
                if found.meta.size > bytes_max { Ok(None) } else { Ok(Some(found.bytes().await?.into())) }
            })),
        };
        read?.ok_or_else(|| Error::Damaged(name.to_owned()))
    }

    /// Returns the length of each object below a folder, by its path from there.
    pub(crate) fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, Error> {
        self.run(self.call("", || {
            let listed = self.objects.list(Some(&Path::from(folder))).map_ok(|object| {
                let name = object.location.as_ref().get(folder.len() + 1..).unwrap_or_default();
                (name.to_owned(), object.size)
            });
            listed.try_collect()
        }))
    }

    /// Returns the names of the folders directly below a folder.
    pub(crate) fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let folder = Path::from(folder);
        let listed = self.run(self.call("", || self.objects.list_with_delimiter(Some(&folder))))?;
        Ok(listed.common_prefixes.iter().filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    /// Deletes objects, each with a request of its own, because not every S3 server can delete several with one.
    /// Those that are missing already are no error.
    pub(crate) fn delete(&self, names: impl IntoIterator<Item = String>) -> Result<(), Error> {
        let delete = |name: String| async move {
            let path = Path::from(name.as_str());
            match self.call(&name, || self.objects.delete(&path)).await {
                Err(Error::Missing(_)) => Ok(()),
                outcome => outcome,
            }
        };
        self.run(stream::iter(names.into_iter().map(Ok)).try_for_each_concurrent(DELETES_AT_ONCE, delete))
    }

    /// Deletes a folder with all that is in it.
    pub(crate) fn delete_folder(&self, folder: &str) -> Result<(), Error> {
        let Some(root) = self.location.directory() else {
            return self.delete(self.list(folder)?.into_keys().map(|name| format!("{folder}/{name}")));
        };
        // A directory also has the temporary files of interrupted writes, which no listing shows.
        match std::fs::remove_dir_all(root.join(folder)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failure(&error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn failure(&self, cause: &io::Error) -> Error {
        Error::of_io(&self.location, cause)
    }

    /// Makes a call for the object `name`, which is empty if the call is for several.
    async fn call<T, F>(&self, name: &str, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        match &self.bucket {
            Some(bucket) => bucket.repeat(name, &self.patience, call).await,
            None => call().await.map_err(|error| Error::of_store(&self.location, name, &error)),
        }
    }

    fn run<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        check_directory(&self.location)?;
        RUNTIME.as_ref().map_err(|error| self.failure(error))?.block_on(work)
    }
}

fn check_directory(location: &Location) -> Result<(), Error> {
    match location.directory() {
        Some(path) if !path.is_dir() => Err(Error::NoDirectory(path.display().to_string())),
        _ => Ok(()),
    }
}

//! Removes the files that an interrupted import has left in `spool_dir`, once the cluster no longer needs them.

use std::{path::PathBuf, rc::Rc, time::Duration};

use import::live::SavedFiles;
use tokio::time::sleep;

use super::status;
use crate::{local::journal::Groups, worker::Worker};

const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until no file is left, because another proxy may complete the full copy at any time.
pub async fn sweep_spool(worker: Rc<Worker>) {
    let Some(dir) = worker.shared.settings.imports.spool_dir.as_ref().map(PathBuf::from) else { return };
    let groups = Groups::of_proxy(worker);
    SavedFiles::remove_parts(&dir).await;
    loop {
        let files = SavedFiles::in_dir(&dir);
        if files.is_empty() {
            return;
        }
        if let Some(status) = status(&groups).await {
            files.remove_needless(&status).await;
        }
        sleep(INTERVAL).await;
    }
}

//! Looks at the files and addresses that a proxy's options name, with the code that its start uses.

use std::path::Path;

use daemon::{
    config::Inspection,
    env::Env,
    secret_file,
    tls::{Credentials, Role},
};

use crate::{authorization, options::Options, settings::Settings};

impl Options {
    /// Reports what would stop the start of a proxy.
    pub(crate) fn find_obstacles(&self, inspection: &mut Inspection) {
        self.security().inspect(Role::Proxy, inspection);
        if let Some(files) = self.client_files() {
            inspection.certificate("tls_cert_file", Credentials::load(files, Env::real().clock));
        }
        if let Some(Err(error)) = self.requirepass_file.as_deref().map(secret_file::read_password) {
            inspection.report("requirepass_file", error);
        }
        if let Err(error) = authorization::initial_users(
            self.aclfile.as_deref(),
            &self.acl_users,
            &Settings::new(&Self::default()),
        ) {
            let key = if self.acl_users.is_empty() { "aclfile" } else { "acl_users" };
            inspection.report(key, format!("{error:#}").trim_start_matches(&format!("{key}: ")));
        }
        if let Some(dir) = self.unixsocket.as_deref().and_then(|path| Path::new(path).parent())
            && !dir.as_os_str().is_empty()
            && !dir.is_dir()
        {
            inspection.report("unixsocket", format!("{} is not a directory: create it", dir.display()));
        }
        let settings = Settings::new(self);
        // The file is usually in a data directory, whose own faults are reported with its option.
        if let (Some(file), Some(path)) = (&settings.file, &self.settings_file)
            && Path::new(path).exists()
            && let Err(error) = file.load(&settings)
        {
            inspection.report("settings_file", format!("{path}: {error}; correct or delete that file"));
        }
        inspection.listeners(&self.listeners());
    }
}

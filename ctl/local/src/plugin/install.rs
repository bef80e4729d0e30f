//! `swarmctl plugin install`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::content_trust::ContentTrustFlag;
use ctl_client::output;
use proto::daemon::{
    EnablePluginRequest, GetPluginPrivilegesRequest, InstallPluginRequest, PluginPrivilege,
};
use types::image::Reference;

use crate::image::user_credentials;

/// Install a volume plugin from a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl plugin install --alias rclone rclone/docker-volume-rclone:amd64 RCLONE_VERBOSE=1
  swarmctl plugin install --node worker-2 --grant-all-permissions vieux/sshfs")]
pub struct Install {
    /// Plugin, with a tag or a digest
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    plugin: String,
    /// Settings, as for `plugin set`
    #[arg(value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// Local name for the plugin
    #[arg(long)]
    alias: Option<String>,
    /// Do not enable the plugin
    #[arg(long)]
    disable: bool,
    /// Grant all privileges that the plugin needs, without a prompt
    #[arg(long)]
    grant_all_permissions: bool,
    #[command(flatten)]
    _trust: ContentTrustFlag,
}

impl Install {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // The API calls the name of the plugin in its registry `remote`.
        let remote = self.plugin.clone();
        let reference = remote
            .parse::<Reference>()
            .map_err(|error| Error::Usage(format!("{remote:?} is not a plugin name: {error}")))?;
        let credentials = user_credentials(&reference);
        let plugins = host.connect().await?.plugins()?;
        let privileges_request =
            GetPluginPrivilegesRequest { remote: remote.clone(), credentials: credentials.clone() };
        let privileges = plugins.get_privileges(privileges_request).await?.privileges;
        self.confirm(&privileges).await?;
        let install_request = InstallPluginRequest {
            remote,
            alias: self.alias.unwrap_or_default(),
            credentials,
            granted: privileges,
            settings: self.settings,
        };
        let name = plugins.install(install_request).await?.name;
        if !self.disable {
            // A timeout of 0 selects the default of the daemon.
            let enable_request = EnablePluginRequest { name: name.clone(), timeout_seconds: 0 };
            if let Err(status) = plugins.enable(enable_request).await {
                output::note(format!(
                    "Plugin {name} is installed, but disabled: use `plugin set` and `plugin enable`"
                ));
                return Err(status.into());
            }
        }
        Ok(output::line(format!("Installed plugin {name}"))?)
    }

    async fn confirm(&self, privileges: &[PluginPrivilege]) -> Result<(), Error> {
        if self.grant_all_permissions || privileges.is_empty() {
            return Ok(());
        }
        output::note(format!("Plugin {:?} is requesting the following privileges:", self.plugin));
        for PluginPrivilege { name, values } in privileges {
            output::note(format!(" - {name}: [{}]", values.join(" ")));
        }
        let warning = "They can give it full control of the node.";
        if output::confirm_or_recommend(warning, "--grant-all-permissions").await? {
            Ok(())
        } else {
            Err(Error::Failed("canceled".to_owned()))
        }
    }
}

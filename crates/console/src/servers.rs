//! The connections to the engine and the databases. Each is opened on first use.
//!
//! The futures that connect are boxed, because they nest too deeply for the compiler.

use althing::cluster::Cluster;
use althing::outbox::Outbox;
use althing::queue::GroupName;
use althing::resolver::Store;
use althing::services::Coordinator;
use althing::transaction::AnyDatabase;
use althing::{Althing, EngineUrl, Error, ErrorKind};
use futures_util::FutureExt as _;
use tokio::sync::OnceCell;

use crate::Settings;

pub(crate) struct Servers {
    pub(crate) url: EngineUrl,
    pub(crate) engine_option: Option<String>,
    althing: OnceCell<Althing>,
    coordinator: OnceCell<Coordinator>,
    cluster: Result<Cluster, Error>,
    /// With its URL, without secrets.
    pub(crate) outbox: Option<(Outbox, String)>,
    pub(crate) databases: Vec<Database>,
    pub(crate) queues: Vec<GroupName>,
}

/// A database that can have prepared transactions.
pub(crate) struct Database {
    pub(crate) name: String,
    /// It has no secrets.
    pub(crate) url: String,
    secret_url: String,
    connection: OnceCell<AnyDatabase>,
}

impl Servers {
    pub(crate) async fn new(settings: &Settings) -> Result<Self, Error> {
        let outbox = match &settings.outbox {
            Some(url) => {
                Some((Outbox::open(url).await?, Store::from_url(url, "--outbox")?.public_url()))
            }
            None => None,
        };
        let database = |(name, url): &(String, String)| {
            let name = name.clone();
            let secret_url = url.clone();
            let url = Store::from_url(url, "--database")?.public_url();
            Ok(Database { name, url, secret_url, connection: OnceCell::new() })
        };
        Ok(Self {
            url: settings.engine.clone(),
            engine_option: settings.engine_option.clone(),
            althing: OnceCell::new(),
            coordinator: OnceCell::new(),
            cluster: Cluster::open(settings.engine.clone()),
            outbox,
            queues: settings.queues.iter().map(|it| parse_group(it)).collect::<Result<_, _>>()?,
            databases: settings.databases.iter().map(database).collect::<Result<_, Error>>()?,
        })
    }

    pub(crate) async fn althing(&self) -> Result<&Althing, Error> {
        self.althing.get_or_try_init(|| Althing::connect_with(self.url.clone()).boxed()).await
    }

    pub(crate) fn has_password(&self) -> bool {
        self.url.password().is_some() || self.url.clone().take("password").is_some()
    }

    pub(crate) fn connected(&self) -> Option<&Althing> {
        self.althing.get()
    }

    pub(crate) async fn coordinator(&self) -> Result<&Coordinator, Error> {
        let althing = self.althing().await?;
        Ok(self.coordinator.get_or_init(|| async { Coordinator::new(althing) }).await)
    }

    pub(crate) fn cluster(&self) -> Result<&Cluster, Error> {
        self.cluster.as_ref().map_err(Clone::clone)
    }

    pub(crate) fn outbox(&self) -> Result<&Outbox, Error> {
        let missing = || Error::new(ErrorKind::Unsupported, "the console has no --outbox");
        self.outbox.as_ref().map(|it| &it.0).ok_or_else(missing)
    }
}

impl Database {
    pub(crate) async fn connection(&self) -> Result<&AnyDatabase, Error> {
        self.connection
            .get_or_try_init(|| AnyDatabase::connect(&self.name, &self.secret_url).boxed())
            .await
    }
}

/// Parses `QUEUE` or `QUEUE/GROUP`.
pub(crate) fn parse_group(text: &str) -> Result<GroupName, Error> {
    let (queue, group) = text.trim().split_once('/').unwrap_or_else(|| (text.trim(), ""));
    GroupName::new(queue, if group.is_empty() { GroupName::DEFAULT } else { group })
}

//! Asks Compose for its model of a project, and whether the project's containers were created from that.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use lockkeeper_host::accounts::LocalAccounts;
use lockkeeper_workloads::{
    container::Container,
    container_images::{
        approval::find_unconfirmed,
        compose::{
            ComposeCaller, ComposeProject, ProjectCheck, find_difference_in_dry_run,
            find_difference_in_hashes,
        },
        compose_model::{
            RoleFacts, ServicesByProfile, digest_model, find_side_effect, read_profiles,
            read_services,
        },
    },
};
use serde_json::Value;

use super::{
    compose::{
        COMPOSE_QUERY_TIMEOUT, Compose, ComposeError, is_compose_1, is_plain_name, up_arguments,
    },
    compose_approval::Approval,
    compose_files::{ProjectFiles, may_use_docker},
    user_files::MAX_FILE_MEGABYTES,
};

/// One check of one project.
pub(super) struct Checker<'a> {
    pub compose: Compose<'a>,
    pub containers: &'a [Container],
    pub stopped_by_hand: BTreeSet<String>,
    last: &'a ProjectCheck,
    /// Has no services, and root as its caller.
    pub bare: ComposeProject,
    pub files: ProjectFiles,
    version: String,
}

impl Compose<'_> {
    /// Checks that the `containers` of one project were created from its files as they are now.
    /// `last` is the result of an earlier check, or empty.
    pub async fn check_project(
        &self,
        containers: &[Container],
        last: &ProjectCheck,
    ) -> Result<ProjectCheck, ComposeError> {
        let mut checker = Checker::new(self, containers, last).await?;
        let ComposeProject { name, source, .. } = checker.bare.clone();
        let Some(doubt) = checker.files.doubt.clone() else {
            return Ok(checker.check(&checker.possible_callers(), None).await?.0);
        };
        let unapproved =
            |why| ComposeError::Unapproved { why, directory: source.directory.clone() };
        let approval = self.approvals.load(&name)?.filter(|approval| approval.source == source);
        let Approval { check: approved, was_shown, .. } =
            approval.ok_or_else(|| unapproved(doubt))?;
        checker.files.digest = checker.digest_files().await?;
        if approved.files != checker.files.digest {
            return Err(unapproved("its files have changed since they were approved".to_owned()));
        }
        let (check, model) =
            match checker.check(std::slice::from_ref(&approved.caller), Some(&approved)).await {
                Err(ComposeError::Changed(why)) => {
                    return Err(unapproved(format!("it differs from what was approved ({why})")));
                }
                result => result?,
            };
        if !was_shown {
            let attached = checker.list_attachments().await?;
            if let Some(part) =
                find_unconfirmed((&name, &model), &check.services, &attached).first()
            {
                return Err(unapproved(format!("its approval has not shown {part}")));
            }
        }
        Ok(check)
    }
}

impl<'a> Checker<'a> {
    pub async fn new(
        compose: &Compose<'a>,
        containers: &'a [Container],
        last: &'a ProjectCheck,
    ) -> Result<Self, ComposeError> {
        let mut bare = ComposeProject::new(containers, &ProjectCheck::default());
        bare.caller.home = "/root".into();
        if let Some(missing) = bare.source.files.iter().find(|file| !file.exists()) {
            return Err(ComposeError::Missing(missing.clone()));
        }
        let version = compose.version(&bare, COMPOSE_QUERY_TIMEOUT).await?;
        let root = compose.client.data_directory().await?;
        let is_stopped = |container: &&Container| {
            !container.is_started() && was_stopped_by_hand(&root, container)
        };
        let stopped_by_hand =
            containers.iter().filter(is_stopped).map(|container| container.name.clone()).collect();
        let files = ProjectFiles::read(&bare.source).map_err(ComposeError::Unreadable)?;
        // A remote file has no owner here.
        let reads_as = files.doubt.as_ref().map(|_| files.reader.unwrap_or(0));
        let compose = Compose { reads_as, ..compose.clone() };
        Ok(Self { compose, containers, stopped_by_hand, last, bare, files, version })
    }

    /// Returns the digest of all files, as they are now.
    pub async fn digest_files(&self) -> Result<String, ComposeError> {
        let digest = match self.files.reader {
            Some(uid) => self.compose.reader.digest(uid, &self.bare.source).await,
            None => ProjectFiles::read(&self.bare.source).map(|files| files.digest),
        };
        digest.map_err(ComposeError::Unreadable)
    }

    /// Returns who may have started the project: its owner, root, or root with the owner's home.
    /// Programs load code from their home, so an owner without Docker does not count.
    pub fn possible_callers(&self) -> Vec<ComposeCaller> {
        let source = &self.bare.source;
        let mut owners = source
            .files
            .iter()
            .chain([&source.directory])
            .flat_map(fs::metadata)
            .map(|metadata| metadata.uid());
        let accounts = LocalAccounts::read();
        let root = ComposeCaller { uid: Some(0), ..self.bare.caller.clone() };
        let Some(owner) = owners
            .find(|uid| *uid != 0)
            .and_then(|uid| accounts.with_uid(uid))
            .filter(|owner| may_use_docker(&owner.credentials))
        else {
            return vec![root];
        };
        let with_home = ComposeCaller { home: owner.home.clone(), ..root.clone() };
        let own = ComposeCaller { uid: Some(owner.credentials.uid), ..with_home.clone() };
        vec![own, root, with_home]
    }

    /// Returns the check and the model of the first of the `callers` for which nothing differs.
    async fn check(
        &self,
        callers: &[ComposeCaller],
        approved: Option<&ProjectCheck>,
    ) -> Result<(ProjectCheck, Value), ComposeError> {
        let last = self.last;
        let is_untouched =
            last.covers(self.containers) && last.is_compose_1 == is_compose_1(&self.version);
        let is_callable = callers
            .contains(&ComposeCaller { uid: last.caller.uid.or(Some(0)), ..last.caller.clone() });
        if is_untouched
            && is_callable
            && last.files == self.files.digest
            && let Ok((check, model)) = self
                .read_model(&last.caller, Some(last).filter(|last| last.caller.uid.is_some()))
                .await
            && (check.model == last.model || check.version != last.version)
        {
            return Ok((check, model));
        }
        let mut failure = None;
        for caller in callers {
            let error = match self.read_model(caller, approved).await {
                Ok((check, model)) => {
                    match self.find_difference(&check, is_untouched && approved.is_none()).await {
                        Ok(None) => return Ok((check, model)),
                        Ok(Some(difference)) => ComposeError::Changed(difference),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            // A difference says more than the error of an owner who cannot read a file.
            if !matches!(failure, Some(ComposeError::Changed(_))) {
                failure = Some(error);
            }
        }
        Err(failure.unwrap_or(ComposeError::NotInstalled))
    }

    /// Reads the model as `caller`, with the profiles of the `known` check, or else with those that are in use.
    pub async fn read_model(
        &self,
        caller: &ComposeCaller,
        known: Option<&ProjectCheck>,
    ) -> Result<(ProjectCheck, Value), ComposeError> {
        let caller = ComposeCaller { uid: caller.uid.or(Some(0)), ..caller.clone() };
        let project = ComposeProject { caller: caller.clone(), ..self.bare.clone() };
        let is_compose_1 = is_compose_1(&self.version);
        let (profiles, used_profiles) = match known {
            // It lists all services, whatever the profiles.
            _ if is_compose_1 => Default::default(),
            Some(known) => (known.profiles.clone(), known.used_profiles.clone()),
            None => self.list_profiles(&project).await?,
        };
        let text = if let Some(copy) = &caller.copy {
            fs::read_to_string(copy).map_err(ComposeError::Copy)?
        } else {
            let options = used_profiles.iter().map(|profile| format!("--profile={profile}"));
            let format = (!is_compose_1).then(|| "--format=json".to_owned());
            let arguments: Vec<_> = options.chain(["config".to_owned()]).chain(format).collect();
            self.compose.query(&project, &arguments).await?
        };
        let model = self.parse_model(&text).await?;
        if let Some(why) = find_side_effect(&model) {
            return Err(ComposeError::Refused(why));
        }
        let services = read_services(&model);
        let profiles = if is_compose_1 { read_profiles(&model) } else { profiles };
        let Self { containers, stopped_by_hand, last, .. } = self;
        let facts =
            RoleFacts { containers, stopped_by_hand, profiles: &profiles, last: &last.services };
        let mut check = ProjectCheck {
            services: facts.assign_roles(&services),
            files: self.files.digest.clone(),
            model: digest_model(&model),
            version: self.version.clone(),
            is_compose_1,
            caller,
            profiles,
            used_profiles,
            ..ProjectCheck::default()
        };
        check.note_containers(containers);
        Ok((check, model))
    }

    /// Compose 1 prints YAML.
    pub async fn parse_model(&self, text: &str) -> Result<Value, ComposeError> {
        let Compose { reader, reads_as, .. } = &self.compose;
        if reads_as.is_some() && text.len() as u64 > MAX_FILE_MEGABYTES << 20 {
            return Err(ComposeError::BadModel(format!(
                "it is larger than {MAX_FILE_MEGABYTES} MB"
            )));
        }
        if let Ok(model) = serde_json::from_str(text) {
            return Ok(model);
        }
        let documents = reader.parse_yaml(*reads_as, text).await;
        Ok(documents.map_err(ComposeError::BadModel)?.pop().unwrap_or_default())
    }

    /// Returns the services of each profile, and the profiles that are in use. Others may not be valid together.
    async fn list_profiles(
        &self,
        project: &ComposeProject,
    ) -> Result<(ServicesByProfile, Vec<String>), ComposeError> {
        let list = async |arguments: &[&str]| {
            let output = self.compose.query(project, arguments).await?;
            Ok::<BTreeSet<_>, ComposeError>(
                output.lines().filter(|line| is_plain_name(line)).map(str::to_owned).collect(),
            )
        };
        let default = list(&["config", "--services"]).await?;
        let (mut all, mut used) = (ServicesByProfile::new(), Vec::new());
        let exists = |name: &String| {
            self.containers
                .iter()
                .flat_map(|container| &container.compose)
                .any(|labels| labels.service == *name)
        };
        for profile in list(&["config", "--profiles"]).await.unwrap_or_default() {
            let (name, services) =
                match list(&["--profile", &profile, "config", "--services"]).await {
                    Ok(services) => (profile.as_str(), services),
                    // A profile cannot be used alone if its services need those of another.
                    Err(_) => (
                        "*",
                        list(&["--profile", "*", "config", "--services"]).await.unwrap_or_default(),
                    ),
                };
            let own = &services - &default;
            // Without services of its own, it is in COMPOSE_PROFILES, which the option would replace.
            if !services.is_empty() && (own.is_empty() || own.iter().any(exists)) {
                used.push(name.to_owned());
            }
            all.insert(profile, own);
        }
        all.insert(String::new(), default);
        Ok((all, used))
    }

    /// `is_untouched`: nobody seems to have run `up` since the last check.
    pub async fn find_difference(
        &self,
        check: &ProjectCheck,
        is_untouched: bool,
    ) -> Result<Option<String>, ComposeError> {
        let (containers, last) = (self.containers, &self.last.services);
        let is_new = |name: &&String| {
            last.get(*name).is_none_or(|last| last.digest != check.services[*name].digest)
        };
        if let Some(name) = check
            .pruned_services(containers)
            .find(is_new)
            .filter(|_| is_untouched && !last.is_empty())
        {
            return Ok(Some(format!("the service {name} has not run with them")));
        }
        let project = ComposeProject::new(containers, check);
        let all = project.all_services();
        if check.is_compose_1 {
            let services = all.into_keys().collect::<Vec<_>>().join(",");
            let output = self.compose.query(&project, &["config", "--hash", &services]).await?;
            let orphan = containers
                .iter()
                .find(|container| container.is_started() && !project.starts(container));
            let orphan = orphan.map(|container| format!("{} is not in them", container.name));
            return Ok(orphan.or_else(|| find_difference_in_hashes(&output, &project, containers)));
        }
        match self.dry_run(&project, &[], &all).await? {
            // For older versions, a service that was last created without a stopped dependency differs.
            Some(_) if project.omits_dependencies => {
                self.dry_run(&project, &["--no-deps"], &project.started).await
            }
            difference => Ok(difference),
        }
    }

    /// Returns whether [`Self::find_difference`] has to leave out the stopped services.
    pub async fn may_hide_a_difference(
        &self,
        project: &ComposeProject,
        check: &ProjectCheck,
    ) -> Result<bool, ComposeError> {
        Ok(project.omits_dependencies
            && !check.is_compose_1
            && self.dry_run(project, &[], &project.all_services()).await?.is_some())
    }

    async fn dry_run(
        &self,
        project: &ComposeProject,
        option: &[&str],
        services: &BTreeMap<String, usize>,
    ) -> Result<Option<String>, ComposeError> {
        let start = [&["--dry-run", "--ansi", "never", "up", "--no-start"], option].concat();
        let arguments = up_arguments(&start, services, false);
        let (ended, output) = self.compose.run(project, &arguments, COMPOSE_QUERY_TIMEOUT).await?;
        let output = format!("{output}\n{}", ended.output);
        match ended.failure() {
            // It may fail at the container that it only pretends to recreate, as when it copies a secret in.
            Some(failure) if find_difference_in_dry_run(&output, &[]).is_none() => {
                Err(ComposeError::Failed(failure))
            }
            _ => Ok(find_difference_in_dry_run(&output, self.containers)),
        }
    }
}

/// An exit code does not tell a stopped server from a finished job, and Docker's API has nothing else. Its
/// file below `root` has.
fn was_stopped_by_hand(root: &Path, container: &Container) -> bool {
    let state = fs::read(root.join("containers").join(&container.id).join("config.v2.json"));
    serde_json::from_slice::<Value>(&state.unwrap_or_default())
        .is_ok_and(|state| state["HasBeenManuallyStopped"] == true)
}

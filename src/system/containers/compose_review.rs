//! Prepares root's approval of a project. Its files are read once, and all that follows concerns a copy.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_workloads::{
    container::Container,
    container_images::{
        approval::{
            Attachments, find_unconfirmed, format_variables, reduce_model,
            remove_default_protocols, show_model,
        },
        compose::{ComposeCaller, ComposeProject, ProjectCheck},
        groups::MIXED_SOURCES,
    },
};
use serde_json::{Value, json};

use super::{
    compose::{Compose, ComposeError},
    compose_approval::{Approval, ModelCopy, Review},
    compose_check::Checker,
};

impl Compose<'_> {
    /// Reviews the present files of the project that has these `containers`.
    pub async fn review_project(&self, containers: &[Container]) -> Result<Review, ComposeError> {
        let none = ProjectCheck::default();
        let mut checker = Checker::new(self, containers, &none).await?;
        let started = containers.iter().filter(|container| container.is_started());
        if started
            .flat_map(|one| &one.compose_origin)
            .any(|origin| origin.source != checker.bare.source)
        {
            return Err(ComposeError::Refused(MIXED_SOURCES.to_owned()));
        }
        checker.files.digest = checker.digest_files().await?;
        let review = checker.review_as_likeliest_caller().await;
        if checker.digest_files().await? != checker.files.digest {
            return Err(ComposeError::Refused("its files are being changed; try again".to_owned()));
        }
        review
    }
}

impl Checker<'_> {
    /// Returns the first review that matches the containers, or else that for root with its own home.
    async fn review_as_likeliest_caller(&self) -> Result<Review, ComposeError> {
        let mut first = None;
        for caller in self.possible_callers().iter().filter(|caller| caller.uid == Some(0)) {
            match self.review(caller).await {
                Ok(review) if review.difference.is_none() => return Ok(review),
                other => first = first.or(Some(other)),
            }
        }
        first.unwrap_or(Err(ComposeError::NotInstalled))
    }

    async fn review(&self, caller: &ComposeCaller) -> Result<Review, ComposeError> {
        let (ComposeProject { name, source, .. }, approvals) =
            (&self.bare, &self.compose.approvals);
        let (first, mut model) = self.read_model(caller, None).await?;
        let attached = self.list_attachments().await?;
        let secrets =
            reduce_model(&mut model, &first.services, &attached).map_err(ComposeError::Refused)?;
        let variables = format_variables(&model, &self.read_variables(caller, &secrets).await?);
        let mut copy = ModelCopy { model, variables };
        let (check, difference) = loop {
            let draft = approvals.write_draft(name, &copy).map_err(ComposeError::Copy)?;
            let caller = ComposeCaller { copy: Some(draft), ..caller.clone() };
            let (check, _) = self.read_model(&caller, Some(&first)).await?;
            let difference = self.find_difference(&check, false).await?;
            if !(difference.is_some()
                && check.is_compose_1
                && remove_default_protocols(&mut copy.model))
            {
                break (check, difference);
            }
        };

        let mut unconfirmed = find_unconfirmed((name, &copy.model), &check.services, &attached);
        let project = ComposeProject::new(self.containers, &check);
        if difference.is_none() && self.may_hide_a_difference(&project, &check).await? {
            unconfirmed.extend(project.stopped.keys().map(|name| format!("services.{name}")));
        }
        // The hash lacks `depends_on` too, which can make a job of a service that root has stopped.
        let revived = self.containers.iter().filter(|one| {
            project.starts(one)
                && (one.status == "created" || self.stopped_by_hand.contains(&one.name))
        });
        let revived = revived.flat_map(|one| &one.compose);
        unconfirmed.extend(revived.map(|labels| format!("services.{}", labels.service)));
        let before = approvals.load_shown_model(name, source)?;
        Ok(Review {
            name: name.clone(),
            shown: show_model((name, &copy.model), before.as_ref(), &unconfirmed),
            needs_confirmation: !unconfirmed.is_empty() && before.as_ref() != Some(&copy.model),
            difference,
            approval: Approval::new(source.clone(), check),
            copy,
        })
    }

    pub(super) async fn list_attachments(&self) -> Result<Attachments, ComposeError> {
        let mut all = Attachments::new();
        for container in self.containers {
            let Some(labels) = &container.compose else { continue };
            let own = self.compose.client.list_attachments(&container.id).await?;
            all.entry(labels.service.clone()).or_default().extend(own);
        }
        Ok(all)
    }

    /// Has Compose fill in the variables `names`, since only it knows its syntax of `.env`.
    async fn read_variables(
        &self,
        caller: &ComposeCaller,
        names: &BTreeSet<String>,
    ) -> Result<Value, ComposeError> {
        if names.is_empty() {
            return Ok(Value::Null);
        }
        let blanks: BTreeMap<_, _> =
            names.iter().map(|name| (name, format!("${{{name}}}"))).collect();
        let form = ModelCopy { model: json!({"x-lockkeeper": blanks}), variables: String::new() };
        let file = self
            .compose
            .approvals
            .write_draft(&self.bare.name, &form)
            .map_err(ComposeError::Copy)?;
        let mut project = ComposeProject { caller: caller.clone(), ..self.bare.clone() };
        project.source.files.push(file);
        let text = self.compose.query(&project, &["config", "--format=json"]).await?;
        Ok(self.parse_model(&text).await?["x-lockkeeper"].clone())
    }
}

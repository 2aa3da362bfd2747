//! Parses `docker`, `podman` and Compose command lines, mainly to find out which container a
//! systemd unit runs.

use std::collections::BTreeMap;

use lockkeeper_core::image_name::is_same_image_reference;

use super::{
    container::{Container, ContainerEngine},
    unit::SystemdUnit,
};

/// Identifies a container by its engine and name.
pub type ContainerKey = (ContainerEngine, String);

/// Returns the container that `docker run --name NAME …`, `docker create --name NAME …` or `docker
/// start NAME` refers to.
#[must_use]
pub fn container_named_by_command(command: &[String]) -> Option<ContainerKey> {
    let (engine, verb, rest) = split_engine_command(command)?;
    let name = match verb {
        "run" | "create" => find_container_name_option(rest)?,
        "start" => rest.iter().rfind(|word| !word.starts_with('-'))?.clone(),
        _ => return None,
    };
    Some((engine, name))
}

/// The options of a `docker run` or `podman run` command that matter for recreating its container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContainerRunCommand {
    pub container: ContainerKey,
    /// Whether the command replaces an existing container (`--replace`) or leaves none behind
    /// (`--rm`).
    pub removes_old_container: bool,
    /// Whether the engine contacts the registry at each start, as with `--pull=always`.
    pub pulls_at_start: bool,
}

/// Parses `docker run --name NAME …`, which creates a new container at each start. Returns `None`
/// for other commands, including `docker start NAME`.
#[must_use]
pub(crate) fn parse_container_run_command(command: &[String]) -> Option<ContainerRunCommand> {
    let (engine, verb, rest) = split_engine_command(command)?;
    let named = (engine, find_container_name_option(rest).filter(|_| verb == "run")?);
    let has = |option: &str| rest.iter().any(|word| word == option);
    let policy = rest.iter().enumerate().find_map(|(at, word)| match word.strip_prefix("--pull") {
        Some("") => rest.get(at + 1).map(String::as_str),
        Some(value) => value.strip_prefix('='),
        None => None,
    });
    let pulls = policy.is_some_and(|policy| !matches!(policy, "missing" | "never"));
    Some(ContainerRunCommand {
        container: named,
        removes_old_container: has("--replace") || has("--rm"),
        pulls_at_start: pulls,
    })
}

/// Returns the engine and the command if the command runs a new container without `--name`.
#[must_use]
pub(crate) fn parse_unnamed_run_command(
    command: &[String],
) -> Option<(ContainerEngine, &[String])> {
    let (engine, verb, rest) = split_engine_command(command)?;
    (verb == "run" && find_container_name_option(rest).is_none()).then_some((engine, command))
}

/// Returns the file of `podman kube play --replace FILE`, which is what a `.kube` Quadlet runs.
#[must_use]
pub fn replayed_kube_file(command: &[String]) -> Option<&String> {
    let (_, verb, rest) = split_engine_command(command)?;
    let is_play = matches!((verb, rest.first()?.as_str()), ("kube", "play") | ("play", "kube"));
    rest.last().filter(|_| is_play && rest.iter().any(|word| word == "--replace"))
}

/// Returns whether `command` is a `docker rm` or `podman rm` of `container`.
#[must_use]
pub fn removes_container(command: &[String], container: &ContainerKey) -> bool {
    split_engine_command(command).is_some_and(|(engine, verb, rest)| {
        engine == container.0 && verb == "rm" && rest.contains(&container.1)
    })
}

/// Returns whether `command` invokes Docker or Podman with the image `reference`, directly or
/// through a shell.
#[must_use]
pub fn command_uses_container_image(command: &[String], reference: &str) -> bool {
    let all = split_shell_words(command);
    all.iter().any(|word| matches!(basename(word), "docker" | "podman"))
        && all.iter().any(|word| is_same_image_reference(word, reference))
}

/// Returns whether `command` runs a Compose project in the foreground, that is, `up` without
/// `--detach`.
#[must_use]
pub(crate) fn is_foreground_compose_up(command: &[String]) -> bool {
    let all = split_shell_words(command);
    let Some(at) = all.iter().position(is_compose_command_word) else { return false };
    let rest = &all[at + 1..];
    rest.contains(&"up") && !rest.iter().any(|word| matches!(*word, "-d" | "--detach"))
}

/// Returns whether `command` is a Compose command that starts, stops or changes containers and then
/// exits.
#[must_use]
pub fn is_compose_deployment(command: &[String]) -> bool {
    const DEPLOYING_SUBCOMMANDS: [&str; 7] =
        ["up", "down", "create", "start", "stop", "restart", "rm"];
    const COMPOSE_NON_DEPLOYING_SUBCOMMANDS: [&str; 12] = [
        "attach", "build", "config", "events", "exec", "logs", "ps", "pull", "run", "top", "wait",
        "watch",
    ];
    let program = command.first().map_or("", |program| basename(program));
    let known = ["docker", "podman", "docker-compose", "docker-compose-v1", "podman-compose"];
    if !known.contains(&program) && !program.starts_with("python") {
        return false;
    }
    let all = split_shell_words(command);
    let Some(at) = all.iter().position(is_compose_command_word) else { return false };
    let verb = all[at + 1..].iter().find(|word| {
        DEPLOYING_SUBCOMMANDS.contains(word) || COMPOSE_NON_DEPLOYING_SUBCOMMANDS.contains(word)
    });
    verb.is_some_and(|verb| DEPLOYING_SUBCOMMANDS.contains(verb))
        && !is_foreground_compose_up(command)
}

fn is_compose_command_word(word: &&str) -> bool {
    matches!(basename(word), "compose" | "docker-compose" | "docker-compose-v1" | "podman-compose")
}

/// Splits a command into words, including the words inside an argument that is a shell script.
fn split_shell_words(command: &[String]) -> Vec<&str> {
    let split = |letter: char| letter.is_whitespace() || "'\"();&|".contains(letter);
    command.iter().flat_map(|word| word.split(split)).filter(|word| !word.is_empty()).collect()
}

/// Returns a program's file name without its directory.
fn basename(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// Splits a Docker or Podman command into the engine, the subcommand and its arguments. `container
/// run` is treated as `run`.
fn split_engine_command(command: &[String]) -> Option<(ContainerEngine, &str, &[String])> {
    let (program, rest) = command.split_first()?;
    let engine = match basename(program) {
        "docker" => ContainerEngine::Docker,
        "podman" => ContainerEngine::Podman,
        _ => return None,
    };
    let rest = if rest.first()? == "container" { &rest[1..] } else { rest };
    let (verb, rest) = rest.split_first()?;
    Some((engine, verb, rest))
}

/// Returns the value of the `--name` option.
///
/// The engine's options end at the image, but the image cannot be identified among the arguments.
/// So a `--name` of the program inside the container is mistaken for the engine's if the engine's
/// is absent. That is harmless, because no container of that name exists then.
fn find_container_name_option(words: &[String]) -> Option<String> {
    words.iter().zip(words.iter().skip(1).map(Some).chain([None])).find_map(|(word, next)| {
        if word == "--name" {
            next.cloned()
        } else {
            word.strip_prefix("--name=").map(str::to_owned)
        }
    })
}

/// Returns whether a container name looks engine-generated, like `brave_bohr`. The engine appends a
/// digit if the name is taken.
#[must_use]
pub fn is_generated_container_name(name: &str) -> bool {
    let word = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase());
    let name = name.strip_suffix(|letter: char| letter.is_ascii_digit()).unwrap_or(name);
    name.split_once('_').is_some_and(|(first, second)| word(first) && word(second))
}

/// Maps unnamed containers to the units that create them at each start (`docker run IMAGE`). Each
/// such command is matched with the container whose start time is closest to the unit's.
#[must_use]
pub(crate) fn match_unnamed_containers_to_units(
    units: &[&SystemdUnit],
    running: &[&Container],
) -> BTreeMap<ContainerKey, String> {
    let mut found = BTreeMap::new();
    for unit in units {
        for (engine, command) in unit.exec_start.iter().filter_map(|c| parse_unnamed_run_command(c))
        {
            let candidates = running.iter().filter(|container| {
                container.engine == engine
                    && container.unit.is_none()
                    && is_generated_container_name(&container.name)
                    && command_uses_container_image(command, &container.image)
                    && !found.contains_key(&(engine, container.name.clone()))
            });
            let start_time_gap = |container: &&&Container| {
                container.started.zip(unit.since).map(|(a, b)| a.duration_since(b).abs())
            };
            if let Some(container) = candidates.min_by_key(start_time_gap) {
                found.insert((engine, container.name.clone()), unit.name.clone());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_into_words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn image_use_is_detected_only_in_engine_commands() {
        for (command, expected) in [
            ("/usr/bin/docker run --rm shop/web:1 serve", true),
            ("/bin/sh -c \"podman pull shop/web:1; podman run shop/web:1\"", true),
            ("/usr/bin/docker run --rm shop/web:10", false),
            ("/usr/bin/podman run docker.io/shop/web:1", true),
            ("/usr/bin/notify shop/web:1", false),
        ] {
            assert_eq!(
                command_uses_container_image(&split_into_words(command), "shop/web:1"),
                expected,
                "{command}"
            );
        }
    }

    #[test]
    fn foreground_compose_is_distinguished_from_detached_compose() {
        for (command, expected) in [
            ("/usr/bin/docker compose -f /srv/shop/compose.yml up", true),
            ("/usr/bin/docker-compose up --remove-orphans", true),
            ("/bin/sh -c 'cd /srv/shop && docker compose up'", true),
            ("/usr/bin/docker compose up -d", false),
            ("/usr/bin/docker compose up --detach --wait", false),
            ("/usr/bin/docker compose down", false),
            ("/usr/bin/docker run compose-docs up", false),
        ] {
            assert_eq!(is_foreground_compose_up(&split_into_words(command)), expected, "{command}");
        }
    }

    #[test]
    fn read_only_and_foreground_compose_commands_are_not_deployments() {
        for (command, expected) in [
            ("docker compose up -d", true),
            ("/usr/libexec/docker/cli-plugins/docker-compose compose up -d", true),
            ("docker compose -f /srv/shop/compose.yml --profile all up --detach --wait", true),
            ("/usr/bin/python3 /usr/bin/podman-compose down", true),
            ("docker compose restart web", true),
            ("docker compose up", false),
            ("docker compose logs -f up", false),
            ("docker compose exec web start", false),
            ("vim compose.yml up -d", false),
            ("docker run compose-docs up", false),
        ] {
            assert_eq!(is_compose_deployment(&split_into_words(command)), expected, "{command}");
        }
    }

    #[test]
    fn the_container_of_a_command_is_found_by_its_name() {
        let docker = |name: &str| Some((ContainerEngine::Docker, name.to_owned()));
        for (command, expected) in [
            ("/usr/bin/docker run --rm --name web -p 80:80 nginx", docker("web")),
            ("docker run --name=web nginx", docker("web")),
            ("/usr/bin/docker container run --name web nginx", docker("web")),
            ("/usr/bin/docker start -a web", docker("web")),
            ("/usr/bin/podman run --name web x", Some((ContainerEngine::Podman, "web".to_owned()))),
            ("/usr/bin/docker run nginx", None),
            ("/usr/bin/docker run --name", None),
            ("/usr/bin/docker pull nginx", None),
            ("/bin/sh -c docker run --name web nginx", None),
            ("/usr/bin/docker", None),
        ] {
            assert_eq!(
                container_named_by_command(&split_into_words(command)),
                expected,
                "{command}"
            );
        }
    }

    #[test]
    fn only_a_named_run_command_recreates_its_container() {
        let made = |command| {
            parse_container_run_command(&split_into_words(command))
                .map(|made| (made.container.1, made.removes_old_container, made.pulls_at_start))
        };
        let web = |clears, pulls| Some(("web".to_owned(), clears, pulls));
        for (command, expected) in [
            ("/usr/bin/docker run --rm --name web x", web(true, false)),
            ("/usr/bin/podman run --name=web --replace -d x", web(true, false)),
            ("/usr/bin/docker run --name web x", web(false, false)),
            ("/usr/bin/docker run --rm --pull=always --name web x", web(true, true)),
            ("/usr/bin/podman run --rm --pull newer --name web x", web(true, true)),
            ("/usr/bin/docker run --rm --pull missing --name web x", web(true, false)),
            ("/usr/bin/docker start -a web", None),
            ("/usr/bin/docker create --name web x", None),
            ("/usr/bin/docker run --rm x", None),
        ] {
            assert_eq!(made(command), expected, "{command}");
        }
    }

    #[test]
    fn only_a_command_that_names_the_container_removes_it() {
        let web = (ContainerEngine::Docker, "web".to_owned());
        for (command, expected) in [
            ("/usr/bin/docker rm -f web", true),
            ("/usr/bin/docker container rm web", true),
            ("/usr/bin/docker rm web-2", false),
            ("/usr/bin/docker stop web", false),
            ("/usr/bin/podman rm web", false),
        ] {
            assert_eq!(removes_container(&split_into_words(command), &web), expected, "{command}");
        }
    }
}

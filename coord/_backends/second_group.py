"""Refuses to start a group of one machine if the application was probably meant to share another group.

It also refuses a group that a service's next deployment would lose.

The checks belong to the start of a coordinator. An import must succeed, because builds and tools also import the
application, and so must a takeover of the member, because the workers are already running by then.
"""

import os
from collections.abc import Callable, Mapping
from pathlib import Path

import coord.peer_list as peer_list
from coord._backends.directory_users import Replacements, find_replacement
from coord._backends.member_config import ALONE, MemberConfig
from coord._client.loop import Loop
from coord._client.remote.engine import Remote
from coord._consensus.storage.directory import IDENTITY
from coord._features.calls.caller import HasCaller, caller_of
from coord._lifecycle.lifecycle import StartGuard
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._member.replica import member_of
from coord._platform import containers
from coord._platform.frames import calling_module
from coord._platform.temporary import is_from_tempfile
from coord._process import frameworks, service
from coord._settings import setting_warnings, variables
from coord._settings.paths import expand_path
from coord._settings.setting_warnings import Mistake
from coord.errors import ConfigurationError

_log = Log("coord.host")

_REPLICAS = (
    "To connect the replicas, set COORD_ENDPOINTS to a PostgreSQL URL, or give the members COORD_PEERS or COORD_SEEDS "
    "(see docs/guides/deployment.md)."
)


class SecondGroupGuard(StartGuard):
    """The checks for a member whose settings list no other member. An entry point may add what it knows."""

    def __init__(self, config: MemberConfig, path: str, directory: str) -> None:
        self._config = config
        #: The data directory as it was configured, and as the backend uses it.
        self._path, self._directory = path, directory
        #: The working directory in which the backend has resolved a relative path, or will resolve it at the start.
        self._base = os.getcwd() if os.path.isabs(directory) and not os.path.isabs(path) else os.curdir
        #: The file of the module that has created the coordinator, or "" if there is none.
        self.module = calling_module()
        #: Functions that find the settings which were meant to lead to other machines. The first start calls them.
        self.finders: list[Callable[[], list[Mistake]]] = []
        #: Whether the group's name and the path may come from variables or files, which no shell has processed.
        self.reads_variables = False
        #: Whether the directory is the default of Django's plugin, which belongs to one release like a relative path.
        self.is_django_default = False
        #: Whether the directory applies only because COORD_DATA_DIR counted as unset.
        self.is_fallback = False
        self._awaits_members = False
        self._warning = WarnOnce()

    def before_start(self) -> None:
        is_new = not _has_data(self._directory)
        # A member that accepts connections may have gained peers that its settings do not list.
        self._awaits_members = not is_new and self._config.bind is not None
        if not self._awaits_members:
            self._check_alone()
        if is_new:
            if self.is_fallback:
                refuse_mistakes(setting_warnings.ignored_directories(self._directory), self._directory)
            if self.reads_variables:
                refuse_shell_syntax(self._config.group, self._path)
            self._refuse_other_directory()
            # A process that sets the variable itself is another instance, and not a cron job that lacks it.
            if not (self.reads_variables and variables.text("data_dir")):
                refuse_replaced(self._directory)
            self._refuse_transient_directory()
        elif not self._awaits_members:
            self._refuse_transient_data()
        if not self._awaits_members:
            self._warn()

    def before_use(self, loop: Loop) -> None:
        if self._awaits_members and _count_members(loop) == 1:
            self._check_alone()
            self._refuse_transient_data()
            self._warn()
        # A variable that is set from now on must not fail a restart or a forked child.
        self.finders, self.is_fallback = [], False

    def _check_alone(self) -> None:
        refuse_mistakes([mistake for find in self.finders for mistake in find()])
        platform = "" if variables.is_single_machine() else containers.scaling_platform()
        if platform and not (_is_exempt() or frameworks.is_interactive()):
            raise ConfigurationError(
                f"Cannot start a group of one machine on {platform}. Each replica would have its own locks and leader "
                f"and run every job, even with a volume, and a deployment may briefly run two replicas. {_REPLICAS} If "
                "only one container ever runs at a time, set COORD_SINGLE_MACHINE=1."
            )

    def _warn(self) -> None:
        if self._warning.is_first():
            warn_about_container(self._config.name or ALONE, self._directory)

    def _refuse_transient_directory(self) -> None:
        """Refuse to create a service's group in a directory that its next deployment would not find."""
        directory = os.path.realpath(self._directory)
        if not (evidence := self._evidence_of_service(directory)):
            return
        setting = self._setting
        remedy = f"Set {setting} to an absolute path outside the release's directory, such as /var/lib/APP/coord."
        if container := containers.ephemeral_platform(directory):
            cause = f"that directory is not on a volume of this {container} container"
            remedy = (
                f"Mount a volume, and set {setting} to a directory on it. {_REPLICAS} If the data may be lost, and "
                "only one container ever runs at a time, set COORD_SINGLE_MACHINE=1."
            )
        elif self._is_linked_outside_release(directory):
            return
        elif self.is_django_default:
            cause = "Django's default data directory belongs to one release of the project"
        elif not os.path.isabs(self._path):
            cause = f"the data directory {self._path!r} is relative to the working directory"
        else:
            return
        raise ConfigurationError(
            f"Cannot create a service's group in {directory!r}, because {cause}. The next deployment could start with "
            "its own locks, and without the config map and the job records. This process counts as a service because "
            f"{evidence}. {remedy}"
        )

    def _refuse_transient_data(self) -> None:
        """Refuse to open the existing data of a container's command outside a volume."""
        directory = os.path.realpath(self._directory)
        if not (service.is_container_command() and self._evidence_of_service(directory)):
            return
        if container := containers.ephemeral_platform(directory):
            raise ConfigurationError(
                f"Cannot open a service's group in {directory!r}, because that directory is not on a volume of this "
                f"{container} container. Each container would have its own locks, and the next one would lose every "
                "change to the config map and the job records. This process counts as a service because it belongs to "
                f"the container's main command. Mount a volume, and set {self._setting} to a directory on it. To keep "
                "the existing data, stop the container and copy the directory to the volume before you remove the "
                "container, for example with `docker cp --archive`. If `COPY . .` has put a developer's data into the "
                "image, add the directory to .dockerignore instead. If only one container ever runs at a time, "
                "COORD_SINGLE_MACHINE=1 opens the data where it is."
            )

    @property
    def _setting(self) -> str:
        return "COORD_DATA_DIR" if self.reads_variables else "data_dir"

    def _evidence_of_service(self, directory: str) -> str:
        """Return why this process is a service, or "" if it is not one, or if it or `directory` is exempt."""
        if containers.detected() and (variables.is_single_machine() or containers.is_on_volume(directory)):
            return ""
        if not (evidence := service.evidence()) or _is_exempt() or self._is_throwaway(directory):
            return ""
        # A container may give its command a terminal at which no user sits.
        return "" if frameworks.is_interactive() and not service.is_container_command() else evidence

    def _is_throwaway(self, directory: str) -> bool:
        """Return whether an absolute path leads into a directory from `tempfile` that does not hold the project."""
        if self.is_django_default or not os.path.isabs(self._path):
            return False
        project = Path(os.path.realpath(self.module)).parents if self.module else ()
        return any(
            is_from_tempfile(part) for part in (Path(directory), *Path(directory).parents) if part not in project
        )

    def _is_linked_outside_release(self, directory: str) -> bool:
        """Return whether a symbolic link leads a relative path, or Django's default, out of the release's directory."""
        base, path = os.path.split(self._path) if self.is_django_default else (self._base, self._path)
        release = os.path.realpath(base)
        is_linked = directory != os.path.normpath(os.path.join(release, path))
        return is_linked and not Path(directory).is_relative_to(release)

    def _refuse_other_directory(self) -> None:
        if not self.module or os.path.isabs(self._path) or frameworks.is_under_test():
            return
        own = os.path.realpath(self._directory)
        for parent in (*Path(os.path.abspath(self.module)).parents, *Path(os.path.realpath(self.module)).parents):
            # Another process may have just created this process's own directory.
            if _has_data(other := os.path.realpath(parent / self._path)) and other != own:
                raise ConfigurationError(
                    f"Cannot create a group in {own!r}, because {other!r} already has one, beside or above "
                    f"{self.module!r}. The data directory {self._path!r} is relative to the working directory, and "
                    "the two groups would share no locks, leaders or jobs. Set data_dir or COORD_DATA_DIR to the "
                    "absolute path of the directory that you intend."
                )


def guard_start(here: HasCaller, config: MemberConfig, directory: str | None = None) -> None:
    """Check each start of `here`, if its member has a data directory and is configured without other members.

    `config` must be valid. `directory` is the resolved data directory, if the backend has already resolved it.
    """
    if config.data_dir is None or config.seeds or config.join:
        return
    peers = peer_list.read(config.peers) if isinstance(config.peers, str) else config.peers or {}
    if (len(peers) if isinstance(peers, Mapping) else peers.members) <= 1:
        path = expand_path(config.data_dir)
        caller_of(here).lifecycle.guard = SecondGroupGuard(config, path, directory or path)


def guard_of(here: HasCaller) -> SecondGroupGuard | None:
    guard = caller_of(here).lifecycle.guard
    return guard if isinstance(guard, SecondGroupGuard) else None


def refuse_mistakes(mistakes: list[Mistake], new_directory: str = "") -> None:
    """Raise ConfigurationError for the mistakes of a machine that is alone, unless it is meant to be. A test warns."""
    if not mistakes or variables.is_single_machine():
        return
    message = setting_warnings.describe(mistakes, new_directory)
    if not frameworks.is_under_test():
        raise ConfigurationError(message)
    _log.warning("%s", message)


def refuse_shell_syntax(group: str, path: str) -> None:
    """Raise ConfigurationError if a new group would keep a comment or an unexpanded variable in its name or path."""
    if frameworks.is_under_test():
        return
    if problem := setting_warnings.shell_syntax("The group's name", group):
        raise ConfigurationError(f"Cannot create the group. {problem}")
    # An existing directory may have any name.
    existing = next((part for part in (Path(path), *Path(path).parents) if os.path.isdir(part)), None)
    missing = path if existing is None else str(Path(path).relative_to(existing))
    if problem := setting_warnings.shell_syntax("The path of the data directory", missing):
        raise ConfigurationError(f"Cannot create the group. {problem} If the path is right, create that directory.")


def announce_replaced(directory: str, source: str, loop: Loop) -> None:
    """Until the loop ends, keep other processes from creating a group in `directory`, which `source` has replaced."""
    if not frameworks.is_under_test():
        locks = Replacements(directory, source)
        loop.periodic_tasks.append(locks.keep)
        loop.at_end.append(locks.release)


def refuse_replaced(directory: str) -> None:
    """Raise ConfigurationError if another process of the application uses something else instead of `directory`."""
    directory = os.path.realpath(directory)
    if (found := find_replacement(directory)) and not frameworks.is_under_test():
        pid, source = found
        raise ConfigurationError(
            f"Cannot create a group in {directory!r}, because process {pid} replaces that data directory through "
            f"{source}. The two processes would share no locks, leaders or jobs. Give this process the same COORD_* "
            "variables. A cron job does not inherit those of a service. For a separate group, choose another "
            "directory. With from_env or `coord node`, you can instead name this directory in this process's own "
            "COORD_DATA_DIR."
        )


def warn_about_container(name: str, directory: str) -> None:
    """Warn if other replicas of this container would not share its single-member group."""
    if variables.is_single_machine():
        return
    if platform := containers.scaling_platform():
        state, remedy = f"on {platform}", "set COORD_SINGLE_MACHINE=1, without which a service does not start here"
    elif runtime := containers.ephemeral_platform(directory):
        state = f"on {runtime}, and data_dir {os.path.realpath(directory)} is not a persistent volume"
        remedy = "mount a volume so that the data outlives the container, or set COORD_SINGLE_MACHINE=1"
    else:
        return
    _log.warning(
        "%s: this container runs a group of its own %s. Other replicas do not share its locks or leader, so every job "
        "runs once per replica. %s For a single replica, %s. A new database, group or volume starts empty, so first "
        "back up any data that you need with `coord snapshot save`.",
        *(name, state, _REPLICAS, remedy),
    )


def _has_data(directory: str) -> bool:
    return os.path.exists(os.path.join(directory, IDENTITY))


def _count_members(loop: Loop) -> int:
    engine = loop.engine
    return len(engine.connection.members if isinstance(engine, Remote) else member_of(loop).core.membership.members)


def _is_exempt() -> bool:
    """Return whether this process belongs to a test, to CI or to a notebook, whose group may be transient."""
    # Deployments set CI=false for the sake of JavaScript build tools.
    is_ci = variables.BOOLEANS.get(os.environ.get("CI", "").lower() or "false", True)
    return is_ci or frameworks.is_under_test() or frameworks.is_notebook()

//! Privilege dropping and process priority. A member started as root runs as a system user, because
//! database servers refuse to run as root and sempre does not need root.

use crate::{subprocess::system, terminal::fail::Fail};
use nix::unistd::{self, Uid, User};
use sempre_fs_util::Held;
use sempre_member::{Config, config::OWN_USER};
use sempre_virtual_ip::HelperProcess;
use std::{
    ffi::CString,
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::Path,
};

/// The nice value of sempre's own processes.
const NICE: i32 = -10;

/// Starts the address helper, which alone keeps the network capabilities, and then does the same
/// as [`become_member`].
pub fn become_agent(config: &Config) -> Result<HelperProcess, Fail> {
    let user = Uid::effective().is_root().then(|| find(&config.user)).transpose()?;
    let (uid, gid) = user.map_or((Uid::effective(), unistd::getegid()), |u| (u.uid, u.gid));
    let helper = HelperProcess::spawn(uid.as_raw(), gid.as_raw());
    sempre_virtual_ip::drop_network_capabilities()
        .map_err(|error| Fail::caused("cannot drop the network capabilities", error))?;
    become_member(config)?;
    Ok(helper)
}

/// Creates the member's directories for the configured user and switches to that user. Does nothing
/// unless the process runs as root. Call it while the process has one thread.
pub fn become_member(config: &Config) -> Result<(), Fail> {
    if !Uid::effective().is_root() {
        return Ok(());
    }
    let user = find(&config.user)?;
    make(&config.dir, &user)?;
    refuse_foreign(&config.dir, &user)?;
    for served in config.repository.iter().filter(|it| it.machines && it.folder.exists()) {
        make(&served.folder, &user)?;
    }
    if let Some(data) = config.data_dir() {
        make(data, &user)?;
    }
    // A directory below /run disappears at each boot. An existing one may be /tmp, so it is left
    // alone.
    let sockets =
        config.route.unix_socket_dir.clone().into_iter().chain(database_socket_dirs(config));
    let missing: Vec<_> = sockets.filter(|dir| !dir.exists()).collect();
    for sockets in &missing {
        make(sockets, &user)?;
    }
    become_user(&user)?;
    // Do this as the user: the path may have been replaced, and root would expose the replacement.
    for sockets in &missing {
        fs::set_permissions(sockets, Permissions::from_mode(0o755)).map_err(|error| {
            Fail::caused(
                format!("cannot make {} accessible to all users", sockets.display()),
                error,
            )
        })?;
    }
    Ok(())
}

/// The directories of the database's public sockets. The member's user can change the inherited ones,
/// so root creates only those of the packages.
fn database_socket_dirs(config: &Config) -> impl Iterator<Item = std::path::PathBuf> {
    let usual = ["/run/postgresql", "/var/run/postgresql", "/run/mysqld", "/var/run/mysqld"];
    let sockets = sempre_member::Inherited::read(config).unwrap_or_default().sockets;
    let engine =
        sempre_member::MemberDir::new(config).identity().ok().flatten().map(|it| it.engine);
    let dirs = sockets.into_iter().filter_map(move |socket| match engine?.capabilities().hba {
        true => Some(socket),
        false => socket.parent().map(Path::to_owned),
    });
    dirs.filter(move |dir| config.socket.is_some() || usual.iter().any(|it| dir == Path::new(it)))
}

/// Raises the priority of this process, if permitted (as root, or through systemd's `Nice=`).
/// Heartbeats and leases need little CPU time, and a database that saturates the CPUs must not
/// delay them until the primary is declared failed. Database processes get the normal priority
/// back. Call it while the process has one thread.
pub fn raise_priority() {
    use nix::libc::{PRIO_PROCESS, getpriority};
    // SAFETY: the system call takes only integers.
    if unsafe { getpriority(PRIO_PROCESS, 0) } >= 0 {
        set_nice(NICE);
    }
}

/// Sets the nice value of this process, if permitted.
pub fn set_nice(nice: i32) {
    // SAFETY: the system call takes only integers.
    unsafe { nix::libc::setpriority(nix::libc::PRIO_PROCESS, 0, nice) };
}

/// Looks up a system user, which must not be root.
pub fn find(name: &str) -> Result<User, Fail> {
    let user = User::from_name(name).ok().flatten().ok_or_else(|| {
        Fail::usage(
            format!("there is no system user `{name}`"),
            "a member that is started as root runs as the `user` of its config file",
            "Create that user (the database's packages usually do), or set `user` to an existing one.",
        )
    })?;
    if user.uid.is_root() {
        return Err(Fail::usage(
            "a member cannot run as root",
            "database servers refuse to run as root",
            "Set `user` in the config file to an unprivileged system user.",
        ));
    }
    Ok(user)
}

/// Creates a directory that only `user` can access. An existing directory is left unchanged, unless
/// it is empty and owned by root, like a new volume; then `user` becomes its owner.
pub fn make(dir: &Path, user: &User) -> Result<(), Fail> {
    let failed = |doing: &str, error: io::Error| {
        let next = "Fix this directory, or choose another one in the config file.";
        Fail::new(format!("cannot {doing} {}", dir.display()), error.to_string(), next)
    };
    let owner = |dir: &Path| fs::metadata(dir).map(|found| found.uid());
    if owner(dir).is_ok_and(|owner| owner != 0) {
        return Ok(());
    }
    // Hold the directory open: the user often owns the parent and could replace the entry.
    let directory = Held::make(dir).map_err(|e| failed("create", e))?;
    let held = directory.path();
    if owner(&held).map_err(|e| failed("inspect", e))? != 0
        || !sempre_fs_util::is_vacant(&held).map_err(|e| failed("read", e))?
    {
        return Ok(());
    }
    chown(held, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
        .map_err(|e| failed("change the owner of", e))
}

/// Refuses a member directory that another user owns.
fn refuse_foreign(dir: &Path, user: &User) -> Result<(), Fail> {
    // An error is reported when the directory is used.
    let Ok(owner) = fs::metadata(dir).map(|found| found.uid()) else { return Ok(()) };
    if owner == user.uid.as_raw() {
        return Ok(());
    }
    Err(Fail::coded(
        sempre_api::codes::WRONG_OWNER,
        format!("`dir` ({}) cannot be used", dir.display()),
        format!("it belongs to user id {owner}, and the member runs as `{}`", user.name),
    )
    .next("Choose an empty directory. If this is the member's directory, change its owner (`chown -R`)."))
}

/// Switches to this user permanently.
pub fn become_user(user: &User) -> Result<(), Fail> {
    let change = || -> nix::Result<()> {
        let name = CString::new(user.name.as_str()).map_err(|_| nix::errno::Errno::EINVAL)?;
        unistd::setgroups(&unistd::getgrouplist(&name, user.gid)?)?;
        unistd::setresgid(user.gid, user.gid, user.gid)?;
        unistd::setresuid(user.uid, user.uid, user.uid)
    };
    change().map_err(|error| {
        Fail::caused(format!("cannot switch to the system user `{}`", user.name), error)
    })?;
    // The user may have no access to the working directory, and PostgreSQL's binaries need to read
    // it.
    let _ = std::env::set_current_dir("/");
    // SAFETY: the process still has one thread (see `become_member`).
    unsafe {
        // libpq searches HOME for keys, and fails if it has no access.
        std::env::set_var("HOME", &user.dir);
        std::env::set_var("USER", &user.name);
        std::env::set_var("LOGNAME", &user.name);
    }
    Ok(())
}

/// Whether `create_own_user` would create a user.
pub fn needs_user(config: &Config) -> bool {
    Uid::effective().is_root() && config.user == OWN_USER && find(OWN_USER).is_err()
}

/// Creates the system user of a member that has no database package.
pub fn create_own_user(config: &Config) -> Result<(), Fail> {
    if needs_user(config) {
        system("useradd", &["--system", "--user-group", "--shell", "/usr/sbin/nologin", OWN_USER])?;
    }
    Ok(())
}

//! One tree of files, as an archive and as the packages of two systems.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::image::write_image;
use crate::materials::{bill, components};
use crate::notices::{NOTICES_FILE, notices};
use crate::system::{Result, VERSION, run};

pub(crate) const PROGRAM_MANIFEST: &str = "crates/lsfs-cli/Cargo.toml";
const DOCUMENTS: &str = "usr/share/doc/lsfs";
const LINKS: [&str; 5] = ["kvs", "proglog", "seekfs", "seekfs-ctl", "seekfs-daemon"];

/// Packs the binary of one processor.
pub(crate) struct Packer {
    out: PathBuf,
    /// Where things are put together, and in it the files as they are installed.
    work: PathBuf,
    root: PathBuf,
    processor: &'static str,
}

/// Writes a file, with its folders.
fn put(path: PathBuf, bytes: impl AsRef<[u8]>) -> Result<()> {
    fs::create_dir_all(path.parent().ok_or("a file needs a folder")?)?;
    Ok(fs::write(path, bytes)?)
}

impl Packer {
    /// `own` runs on this machine.
    pub(crate) fn new(out: &Path, own: &Path, binary: &Path, processor: &'static str) -> Result<Packer> {
        let (work, root) = (out.join("work"), out.join("work/root"));
        // The environment of this machine must not get into a package.
        let lsfs = |arguments: &[&str]| run(Command::new(own).args(arguments).env_clear().current_dir(&root));
        put(root.join("usr/bin/lsfs"), fs::read(binary)?)?;
        fs::set_permissions(root.join("usr/bin/lsfs"), Permissions::from_mode(0o755))?;
        LINKS.iter().try_for_each(|name| symlink("lsfs", root.join("usr/bin").join(name)))?;
        fs::create_dir(root.join("usr/sbin"))?;
        symlink("../bin/lsfs", root.join("usr/sbin/mount.seekfs"))?;
        lsfs(&["man", "usr/share/man/man1"])?;
        run(Command::new("gzip").args(["-9nr", "usr/share/man"]).current_dir(&root))?;
        for name in ["lsfs", "kvs", "proglog", "seekfs"] {
            for (shell, file) in [
                ("bash", format!("bash-completion/completions/{name}")),
                ("fish", format!("fish/vendor_completions.d/{name}.fish")),
                ("zsh", format!("zsh/vendor-completions/_{name}")),
            ] {
                put(root.join("usr/share").join(file), lsfs(&["completions", shell, name])?)?;
            }
        }
        for name in ["README.md", "CHANGELOG.md", "LICENSE-APACHE", "LICENSE-MIT"] {
            put(root.join(DOCUMENTS).join(name), fs::read(name)?)?;
        }
        put(root.join(DOCUMENTS).join(NOTICES_FILE), notices(&[PROGRAM_MANIFEST], processor)?)?;
        put(root.join("usr/lib/systemd/system/lsfs.service"), fs::read("deploy/systemd/lsfs.service")?)?;
        let settings = lsfs(&["config", "--data-dir", "/var/lib/lsfs"])?.replace("  # from --data-dir", "");
        let settings = settings.split_inclusive('\n').filter(|line| !line.starts_with("# The file:"));
        put(root.join("etc/lsfs/lsfs.toml"), settings.collect::<String>())?;
        run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&root))?;
        Ok(Packer { out: out.to_path_buf(), work, root, processor })
    }

    fn name(&self) -> String {
        format!("lsfs-{VERSION}-{}", self.processor)
    }

    /// The commands lie at the top, so that `./lsfs up` works where it is unpacked.
    pub(crate) fn archive(&self) -> Result<()> {
        let (name, top) = (self.name(), self.work.join(self.name()));
        let parts = ["usr/bin/.", "usr/share", "usr/lib/systemd/system/lsfs.service", "etc/lsfs/lsfs.toml"];
        fs::create_dir(&top)?;
        run(Command::new("cp").arg("-a").args(parts).arg(&top).current_dir(&self.root))?;
        symlink("lsfs", top.join("mount.seekfs"))?;
        let mut tar = Command::new("tar");
        tar.args(["--owner=0", "--group=0", "--sort=name", "-czf"])
            .arg(self.out.join(format!("{name}.tar.gz")));
        run(tar.arg(name).current_dir(&self.work)).map(drop)
    }

    pub(crate) fn image(&self, architecture: &str) -> Result<()> {
        let archive = self.out.join(format!("{}.oci.tar", self.name()));
        let licences =
            ["LICENSE-APACHE", "LICENSE-MIT", NOTICES_FILE].map(|name| self.root.join(DOCUMENTS).join(name));
        write_image(
            &self.root.join("usr/bin/lsfs"),
            &licences,
            architecture,
            &self.work.join("image"),
            &archive,
        )
    }

    pub(crate) fn debian(&self, architecture: &str) -> Result<()> {
        let control = self.root.join("DEBIAN");
        run(Command::new("cp").args(["-r", "deploy/debian"]).arg(&control))?;
        let fields = fs::read_to_string(control.join("control"))?;
        put(
            control.join("control"),
            format!("Package: lsfs\nVersion: {VERSION}\nArchitecture: {architecture}\n{fields}"),
        )?;
        run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&control))?;
        run(Command::new("dpkg-deb")
            .args(["--root-owner-group", "-Zgzip", "--build"])
            .args([&self.root, &self.out]))?;
        Ok(fs::remove_dir_all(control)?)
    }

    pub(crate) fn rpm(&self) -> Result<()> {
        let mut rpmbuild = Command::new("rpmbuild");
        for (name, value) in [
            ("_topdir", self.work.join("rpm").display().to_string()),
            ("_rpmdir", self.out.display().to_string()),
            ("_build_name_fmt", format!("lsfs-{VERSION}-1.{}.rpm", self.processor)),
            ("lsfs_root", self.root.display().to_string()),
            ("lsfs_version", VERSION.to_string()),
        ] {
            rpmbuild.args(["--define", &format!("{name} {value}")]);
        }
        run(rpmbuild.args(["--quiet", "-bb", "--target", self.processor, "deploy/rpm/lsfs.spec"])).map(drop)
    }

    /// Writes the bill of materials, and clears up.
    pub(crate) fn finish(self) -> Result<()> {
        let materials = bill(&components(PROGRAM_MANIFEST, self.processor)?);
        put(self.out.join(format!("{}.cdx.json", self.name())), materials)?;
        Ok(fs::remove_dir_all(self.work)?)
    }
}

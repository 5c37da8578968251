# `cargo xtask dist` builds it from files that are ready.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: lsfs
Version: %{lsfs_version}
Release: 1
Summary: Durable records, keys and files, in one program
License: MIT OR Apache-2.0
AutoReqProv: no
Requires(pre): /usr/sbin/useradd
Recommends: ca-certificates fuse3

%description
A log server for every Kafka and gRPC client, a key-value store, and versions
of files over HTTP, S3 and a mount.

%install
cp -a "%{lsfs_root}/." "%{buildroot}"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"

%pre
getent passwd lsfs > /dev/null || useradd --system --user-group --home-dir /var/lib/lsfs --shell /usr/sbin/nologin lsfs

%post
[ -d /var/lib/lsfs ] || install -d -m 700 -o lsfs -g lsfs /var/lib/lsfs
# Nothing is started or restarted: the nodes of a cluster take their turns.
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%preun
# The data and its user stay.
[ "$1" != 0 ] || [ ! -d /run/systemd/system ] || systemctl disable --now lsfs.service || true

%files
%dir /etc/lsfs
%config(noreplace) /etc/lsfs/lsfs.toml
/usr/bin/*
/usr/sbin/mount.seekfs
/usr/lib/systemd/system/lsfs.service
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/man/man1/*
/usr/share/doc/lsfs

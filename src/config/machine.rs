//! Machine properties, read once so that resolving the configuration needs no I/O.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
};

use jindou_core::util::text_file;

/// The container image's entry point, a link to this binary.
pub(crate) const ENTRY_POINT: &str = "/home/app";

/// Properties of the machine and process.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    /// `$HOME`.
    pub home: Option<PathBuf>,
    /// The working directory.
    pub directory: PathBuf,
    /// Cores that this process may run on (its affinity mask, and a container's CPU quota), at least 1.
    pub cores: usize,
    /// Bytes of memory that this process may use; `None`: unknown.
    pub memory: Option<usize>,
    /// IPv4 addresses of interfaces that are up and not loopback, with the interface's name.
    pub addresses: Vec<(String, Ipv4Addr)>,
    /// The address in `./external_ip.txt`, if there is one.
    pub external_ip: Option<String>,
}

impl Machine {
    /// Detects the properties of this machine, for a node that runs in `directory` or the current one.
    pub fn read(directory: Option<&Path>) -> Machine {
        let directory =
            directory.map_or_else(|| std::env::current_dir().unwrap_or_default(), Path::to_owned);
        Machine {
            home: std::env::var_os("HOME").filter(|home| !home.is_empty()).map(PathBuf::from),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory: super::memory_limit::detect(|path| std::fs::read_to_string(path).ok()),
            addresses: addresses(),
            external_ip: std::fs::read(directory.join("external_ip.txt"))
                .ok()
                .and_then(|file| Some(text_file::decode(&file).ok()?.trim().to_owned()))
                .filter(|text| text.parse::<IpAddr>().is_ok()),
            directory,
        }
    }

    /// The first private address, excluding container interfaces (docs/operate/configuration.md#advertised-addresses).
    /// Falls back to the first public one, as on many hosted servers.
    pub(super) fn local_ipv4(&self) -> Option<Ipv4Addr> {
        let is_own = |name: &str| !name.starts_with("docker") && !name.starts_with("w-");
        let own = || self.addresses.iter().filter(|(name, _)| is_own(name)).map(|(_, ip)| *ip);
        own().find(Ipv4Addr::is_private).or_else(|| own().next())
    }
}

/// The name or ID of the user that this process runs as.
pub(crate) fn current_user() -> String {
    let id = nix::unistd::geteuid();
    nix::unistd::User::from_uid(id).ok().flatten().map_or(id.to_string(), |user| user.name)
}

/// Whether this process runs in the project's container image.
pub(crate) fn is_image() -> bool {
    let target = std::fs::read_link(ENTRY_POINT);
    target.is_ok_and(|target| std::env::current_exe().is_ok_and(|own| own == target))
}

fn addresses() -> Vec<(String, Ipv4Addr)> {
    use nix::net::if_::InterfaceFlags;
    let Ok(list) = nix::ifaddrs::getifaddrs() else {
        return Vec::new();
    };
    list.filter(|interface| {
        interface.flags.contains(InterfaceFlags::IFF_UP)
            && !interface.flags.contains(InterfaceFlags::IFF_LOOPBACK)
    })
    .filter_map(|interface| {
        let address = interface.address?;
        Some((interface.interface_name, address.as_sockaddr_in()?.ip()))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_private_non_container_address() {
        let mut machine = Machine {
            addresses: vec![
                ("docker0".to_owned(), Ipv4Addr::new(172, 17, 0, 1)),
                ("w-1".to_owned(), Ipv4Addr::new(10, 0, 0, 1)),
                ("eth0".to_owned(), Ipv4Addr::new(8, 8, 8, 8)),
                ("eth1".to_owned(), Ipv4Addr::new(172, 31, 0, 9)),
                ("eth2".to_owned(), Ipv4Addr::new(192, 168, 0, 9)),
            ],
            ..Machine::default()
        };
        assert_eq!(machine.local_ipv4(), Some(Ipv4Addr::new(172, 31, 0, 9)));
        machine.addresses.truncate(3);
        assert_eq!(machine.local_ipv4(), Some(Ipv4Addr::new(8, 8, 8, 8)));
        machine.addresses.truncate(2);
        assert_eq!(machine.local_ipv4(), None);
    }

    #[test]
    fn detects_at_least_one_core() {
        assert!(Machine::read(None).cores >= 1);
    }
}

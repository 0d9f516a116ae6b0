//! Assigns the nodes of an NDB Cluster to members, and refuses layouts that survive no failure.

use super::{Place, partner};
use crate::{ClusterState, Member, command::Rejected, refusal::refused};

impl Place {
    fn of(member: &Member) -> Self {
        let port = match member.database_less() {
            true => member.ports.database,
            false => member.ports.peer.saturating_add(1),
        };
        Self { member: member.name.clone(), host: member.paths[0].host.clone(), port }
    }

    fn has_address_of(&self, other: &Place) -> bool {
        (&self.host, self.port) == (&other.host, other.port)
    }
}

/// The machine or the zone that two members share. Members on loopback addresses are a trial.
fn shared_location(a: &Member, b: &Member) -> Option<String> {
    let is_loopback = |host: &str| {
        host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
    };
    let address = a.paths.iter().find(|path| b.paths.contains(path) && !is_loopback(&path.host));
    let zone = a.zone.as_ref().filter(|_| a.zone == b.zone);
    address
        .map(|path| format!("the address {}", path.host))
        .or(zone.map(|zone| format!("the zone {zone}")))
}

impl ClusterState {
    /// The data members that have no data node yet, in the order in which they joined.
    pub fn ndb_waiting(&self) -> Vec<&Member> {
        let mut waiting =
            Vec::from_iter(self.data_members().filter(|it| self.ndb.id_of(&it.name).is_none()));
        waiting.sort_by_key(|member| member.node);
        waiting
    }

    /// The members that must join before the cluster forms, or before a waiting member is used.
    pub fn ndb_missing_members(&self) -> Option<String> {
        let count = self.ndb.data_nodes.len() + self.ndb_waiting().len();
        let needed: usize = if count > 2 || self.ndb.needs_two_groups { 4 } else { 2 };
        let data = match needed.saturating_sub(count) {
            0 => None,
            1 => Some("one more data member".to_owned()),
            missing => Some(format!("{missing} more data members")),
        };
        let has_witness =
            self.ndb.manager.is_some() || self.members.values().any(Member::database_less);
        let all =
            Vec::from_iter(data.into_iter().chain((!has_witness).then(|| "a witness".into())));
        (self.is_ndb() && !all.is_empty()).then(|| all.join(" and "))
    }

    pub(super) fn place_waiting(&mut self) {
        let places = Vec::from_iter(self.ndb_waiting().into_iter().map(Place::of));
        self.ndb.data_nodes.extend(places);
    }

    /// Checks a member that was just added or changed, and assigns the nodes if all have joined.
    pub(crate) fn place_ndb_member(
        &mut self,
        member: &Member,
        is_new: bool,
    ) -> Result<(), Rejected> {
        let count = self.data_members().count();
        if count > 4 {
            return Err(refused(
                "an NDB Cluster has two or four data members, and this one has four",
            ));
        }
        if self.members.len() - count > 1 {
            return Err(refused("an NDB Cluster has one witness, which runs the arbitrator"));
        }
        if is_new && member.database_less() && self.ndb.groups == 0 && count == 3 {
            return Err(refused(
                "the cluster has an odd number of data members (3), and NDB needs them in pairs; \
                 join the fourth before the witness, or remove one",
            ));
        }
        self.take_place(member, is_new)?;
        self.check_locations()?;
        if self.ndb.groups == 0 && self.ndb_missing_members().is_none() {
            self.place_waiting();
            self.ndb.groups = self.ndb.data_nodes.len() / 2;
            self.ndb.manager = self.members.values().find(|it| it.database_less()).map(Place::of);
        }
        Ok(())
    }

    /// Keeps a member at its address, and gives a new member the place of a removed one.
    fn take_place(&mut self, member: &Member, is_new: bool) -> Result<(), Rejected> {
        let (own, other_kind) = match member.database_less() {
            true => (self.ndb.manager.as_mut_slice(), &self.ndb.data_nodes[..]),
            false => (&mut self.ndb.data_nodes[..], self.ndb.manager.as_slice()),
        };
        let (new, name) = (Place::of(member), &member.name);
        if other_kind.iter().any(|place| place.member == *name) {
            return Err(refused(format!(
                "a node of another kind had the name {name}; choose another name"
            )));
        }
        let is_vacant = |place: &Place| is_new && !self.members.contains_key(&place.member);
        let candidates = own.iter_mut().filter(|place| place.member == *name || is_vacant(place));
        match candidates.max_by_key(|place| (place.member == *name, place.has_address_of(&new))) {
            Some(place) if place.has_address_of(&new) => *place = new,
            Some(Place { member, host, port }) => {
                return Err(refused(format!(
                    "the NDB node of {member} is at {host}, port {port}, and the other nodes \
                     cannot learn another address while they run; give {name} the first address \
                     and the ports that {member} had"
                )));
            }
            None => {}
        }
        Ok(())
    }

    fn check_locations(&self) -> Result<(), Rejected> {
        let placed = self.ndb.data_nodes.iter().map(|place| self.member(&place.member));
        let all = Vec::from_iter(placed.chain(self.ndb_waiting().into_iter().map(Some)));
        let witness = self.members.values().find(|it| it.database_less());
        for (id, member) in (1..).zip(&all).filter_map(|(id, member)| Some((id, (*member)?))) {
            let shared = |other: &Member| {
                Some(format!(
                    "{} and {} share {}",
                    member.name,
                    other.name,
                    shared_location(member, other)?
                ))
            };
            if let Some(shared) = witness.and_then(shared) {
                return Err(refused(format!(
                    "{shared}, and the loss of the arbitrator together with a data node stops the \
                     cluster and loses commits; put the witness on a machine and in a zone of its \
                     own"
                )));
            }
            if let Some(shared) = all.get(partner(id) - 1).copied().flatten().and_then(shared) {
                return Err(refused(format!(
                    "{shared}, and would hold both copies of a node group; members are paired in \
                     the order in which they join, so join one from another machine and zone first"
                )));
            }
        }
        Ok(())
    }
}

//! The history of a run, and its check against the invariants of transaction replay.

use super::conflicts;
use crate::client::{OUTCOME_UNKNOWN, TRY_AGAIN};
use std::collections::BTreeMap;

/// The invariants. A [`Violation`] has the number of one, from 1.
pub const INVARIANTS: [&str; 12] = [
    "an acknowledged transaction exists exactly once, and none exists after 40001",
    "the delivered results are those of the execution that committed",
    "each delivered id names the client's own row, and no client fails for another's id",
    "a failed replay is rolled back and gives a documented error",
    "no view, insert_id, lock or rewound sequence remains",
    "excluded, cancelled and killed statements do not run again",
    "no two committed inserts share a key, even if their rows are deleted",
    "under one lock, key order is commit order, and no key appears below a watermark",
    "no write contains a value that was committed after its answer",
    "a transaction does not commit if another client has had its lock meanwhile",
    "a transaction has one now()",
    "a stopped or dead router does not keep the barrier closed",
];
/// Stands for the SQLSTATE of a connection that ended without one.
pub(super) const CLOSED: &str = "closed";
/// The errors of a lost server or router.
const DOCUMENTED: [&str; 6] = [TRY_AGAIN, OUTCOME_UNKNOWN, "57P01", "57P03", "08S01", CLOSED];
/// The further errors of a session that MariaDB or MySQL kills.
const KILLED: [&str; 2] = ["70100", "HY000"];
/// PostgreSQL's deadlock. Those of InnoDB, and all serialization failures, are 40001.
const DEADLOCK: &str = "40P01";
/// The number of rows in the result of a [`Kind::Read`].
pub(super) const READ_ROWS: i64 = 200;

/// What a client does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// Reads and updates its own account, and adds an order with two items.
    #[default]
    Order,
    /// The same with an account that other clients use.
    Contended,
    /// The same as `Order`, but an upsert generates the order's id.
    Upsert,
    /// Inserts an order outside a transaction.
    Insert,
    /// Reads a result that arrives slowly, outside a transaction.
    Read,
    /// Runs a transaction that must not be replayed.
    Excluded,
    /// Cancels or kills its own statement.
    Cancelled,
    /// The same as `Order`, at each isolation level.
    Isolated,
    /// Adds an order under the lock of a ledger.
    Ledger,
    /// Adds a job under that lock, and deletes it.
    Queue,
    /// Declares under that lock that the ledger is complete up to the highest order.
    Watermark,
    /// Takes that lock, and rolls back.
    Locker,
    /// Copies a value in the server.
    Copy,
    /// Changes that value.
    Overwrite,
    /// Inserts into a gap of an index, and locks another gap.
    Gap,
    /// Stores PostgreSQL's `now()` twice.
    Timed,
}

/// The part that a client has in the competition for a ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    /// It uses no ledger.
    #[default]
    Bystander,
    /// It has the lock most of the time, through the second router. Some rounds kill its session.
    Holder,
    /// It waits for the lock through the first router, and ends its transaction at once.
    Rival,
    /// The same without a router.
    Direct,
}

/// A period in which a client believed that it had the lock of a ledger.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lock {
    pub ledger: i64,
    /// The lock had been granted by this time.
    pub from_us: i64,
    /// COMMIT or ROLLBACK was sent after this time.
    pub until_us: i64,
    /// The server that granted the lock to a [`Kind::Locker`], or that served a holder after its commit.
    pub server: Option<i64>,
}

impl Kind {
    /// The rows that one commit adds to `orders`, `items` and `effects`.
    fn rows(self) -> [usize; 3] {
        match self {
            Kind::Order | Kind::Contended | Kind::Upsert | Kind::Isolated => [1, 2, 0],
            Kind::Insert | Kind::Ledger | Kind::Gap | Kind::Timed => [1, 0, 0],
            Kind::Read | Kind::Queue | Kind::Watermark | Kind::Locker | Kind::Overwrite => {
                [0, 0, 0]
            }
            Kind::Excluded | Kind::Cancelled | Kind::Copy => [0, 0, 1],
        }
    }
}

/// One transaction, as its client saw it. Times are µs since 1970, on the clock that the servers share.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    /// Unique in a run, and stored in each of the transaction's rows.
    pub(super) number: i64,
    pub(super) kind: Kind,
    pub(super) role: Role,
    /// The index of its router, unless its role is [`Role::Direct`].
    pub(super) router: usize,
    /// Its isolation level, unless it has the server's default.
    pub(super) level: Option<&'static str>,
    pub(super) began_us: i64,
    pub(super) ended_us: i64,
    /// The account that it locked and raised by 1, and the balance that it read.
    pub(super) balance: Option<(i64, i64)>,
    pub(super) order_id: Option<i64>,
    /// MariaDB and MySQL deliver only the first.
    pub(super) item_ids: Vec<i64>,
    /// The result of a [`Kind::Read`], or else the number in the order with the delivered id.
    pub(super) rows: Option<Vec<i64>>,
    /// The time from which its insert into `effects` must not begin.
    pub(super) effect_before_us: Option<i64>,
    pub(super) job_id: Option<i64>,
    pub(super) lock: Option<Lock>,
    /// Its copy or its first `now()` had been answered by this time.
    pub(super) answered_us: Option<i64>,
    /// Whether it sent a statement that commits.
    pub(super) may_commit: bool,
    /// The SQLSTATE and the message.
    pub(super) error: Option<(String, String)>,
    /// Whether its session had a temporary relation or an `insert_id` afterwards.
    pub(super) has_residue: bool,
}

impl Transaction {
    /// The key of its upsert. Two consecutive transactions of a client share one.
    pub(super) fn total(&self) -> i64 {
        self.number / 2
    }

    /// Whether it is a commit through the first router that no lock and no pause can have delayed.
    pub(super) fn shows_service(&self) -> bool {
        self.kind == Kind::Insert && self.router == 0 && self.error.is_none()
    }

    /// Whether a correct cluster can give it this SQLSTATE.
    fn may_get(&self, state: &str) -> bool {
        DOCUMENTED.contains(&state)
            || (self.level.is_some() && state == DEADLOCK)
            || (self.role == Role::Holder && KILLED.contains(&state))
            // No router translates the errors of a failing or demoted server.
            || self.role == Role::Direct
    }
}

/// The database after a run.
#[derive(Clone, Debug, Default)]
pub struct Data {
    /// Transaction and id.
    pub(super) orders: Vec<[i64; 2]>,
    /// Transaction, id and order.
    pub(super) items: Vec<[i64; 3]>,
    /// Transaction, and the time at which the insert began or the time that it copied.
    pub(super) effects: Vec<[i64; 2]>,
    /// Id and balance.
    pub(super) accounts: Vec<[i64; 2]>,
    /// Key, and the number of upserts.
    pub(super) totals: Vec<[i64; 2]>,
    /// Ledger, and the last transaction whose key was out of order. Correct ledgers are omitted.
    pub(super) late: Vec<[i64; 2]>,
    /// Transaction, and a value of `now()`.
    pub(super) times: Vec<[i64; 2]>,
    /// The ids that a new order and a new item got; `None` if a key or a lock prevented them.
    pub(super) next_ids: Option<[i64; 2]>,
}

/// A breach of an invariant.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The number of the invariant.
    pub invariant: usize,
    /// The end of the transaction concerned, if there is one.
    pub(super) at_us: Option<i64>,
    /// The evidence.
    pub text: String,
}

/// Finds the violations that the history and the data show.
pub fn check(history: &[Transaction], data: &Data) -> Vec<Violation> {
    let (orders, items, effects) = (group(&data.orders), group(&data.items), group(&data.effects));
    let (mut found, mut totals) = (Vec::new(), BTreeMap::<i64, i64>::new());
    let mut balances = BTreeMap::<i64, Vec<(i64, &Transaction)>>::new();
    for seen in history {
        let number = seen.number;
        let (orders, items, effects) =
            (of(&orders, number), of(&items, number), of(&effects, number));
        for (invariant, what) in check_one(seen, orders, items, effects) {
            let text = format!("{what}: {seen:?}; stored: {orders:?}, {items:?}, {effects:?}");
            found.push(Violation { invariant, at_us: Some(seen.ended_us), text });
        }
        if let Some((account, balance)) = seen.balance.filter(|_| !orders.is_empty()) {
            balances.entry(account).or_default().push((balance, seen));
            *totals.entry(seen.total()).or_default() += 1;
        }
    }
    let mut add = |invariant, at_us, text| found.push(Violation { invariant, at_us, text });
    for [account, balance] in &data.accounts {
        // Each commit raised the balance by 1 under a lock, so the commits read 0, 1, 2 and so on.
        let mut reads = balances.remove(account).unwrap_or_default();
        reads.sort_by_key(|(read, _)| *read);
        if reads.len() as i64 != *balance {
            add(1, None, format!("account {account} has {balance} after {} commits", reads.len()));
        } else if let Some((due, (_, seen))) =
            (0_i64..).zip(reads).find(|(due, read)| *due != read.0)
        {
            add(2, Some(seen.ended_us), format!("the balance was {due}: {seen:?}"));
        }
    }
    if totals != data.totals.iter().map(|[key, uses]| (*key, *uses)).collect::<BTreeMap<_, _>>() {
        add(1, None, "the upserts in `totals` are not those of the stored orders".into());
    }
    let last_order = data.orders.iter().map(|row| row[1]).max();
    let last_item = data.items.iter().map(|row| row[1]).max();
    match data.next_ids {
        Some([order, item]) if Some(order) > last_order && Some(item) > last_item => {}
        Some(ids) => add(5, None, format!("the next ids {ids:?} precede stored ones")),
        None => add(5, None, "a lock or a used id prevents a new order".into()),
    }
    found.extend(conflicts::check(history, data));
    found
}

/// Compares a transaction with its stored rows.
fn check_one(
    seen: &Transaction,
    orders: &[[i64; 2]],
    items: &[[i64; 3]],
    effects: &[[i64; 2]],
) -> Vec<(usize, &'static str)> {
    let stored = [orders.len(), items.len(), effects.len()];
    let (exists, is_whole) = (stored != [0; 3], stored == seen.kind.rows());
    let state = seen.error.as_ref().map(|(state, _)| state.as_str());
    let (is_cancelled, is_read) = (seen.kind == Kind::Cancelled, seen.kind == Kind::Read);
    let never_committed = state.is_some() && !seen.may_commit;
    let is_constraint = state.is_some_and(|state| state.starts_with("23"));
    let is_unexpected = state.is_some_and(|state| !seen.may_get(state));
    let expected = if is_read { Vec::from_iter(0..READ_ROWS) } else { vec![seen.number] };
    let has_other_rows = seen.rows.as_ref().is_some_and(|rows| *rows != expected);
    let has_own_ids = seen.order_id.is_none_or(|id| {
        orders.iter().any(|row| row[1] == id) && items.iter().all(|row| row[2] == id)
    }) && seen.item_ids.iter().all(|id| items.iter().any(|row| row[1] == *id));
    let is_late = seen.effect_before_us.is_some_and(|us| effects.iter().any(|row| row[1] > us));
    let rules = [
        (state.is_none() && !is_whole, 1, "acknowledged, but not stored exactly once"),
        (state == Some(TRY_AGAIN) && exists, 1, "stored after 40001"),
        (is_read && has_other_rows, 2, "rows were repeated or left out"),
        (!is_read && has_other_rows, 3, "the delivered id did not find the client's row"),
        (exists && !has_own_ids, 3, "stored under other ids"),
        (is_constraint, 3, "a key was taken or missing"),
        (state.is_some() && exists && !is_whole, 4, "stored twice or in part"),
        (never_committed && exists && !is_cancelled, 4, "stored without a COMMIT"),
        (is_unexpected && !is_constraint && !is_cancelled, 4, "an undocumented error"),
        (seen.has_residue, 5, "the session kept a temporary relation or an insert_id"),
        (never_committed && exists && is_cancelled, 6, "stored after it was cancelled"),
        (is_late, 6, "ran again"),
    ];
    rules.into_iter().filter(|rule| rule.0).map(|(_, invariant, what)| (invariant, what)).collect()
}

/// Groups rows by their first column.
pub(super) fn group<const N: usize>(rows: &[[i64; N]]) -> BTreeMap<i64, Vec<[i64; N]>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        groups.entry(row[0]).or_default().push(*row);
    }
    groups
}

pub(super) fn of<T>(groups: &BTreeMap<i64, Vec<T>>, number: i64) -> &[T] {
    groups.get(&number).map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two orders, a read, an excluded transaction, a cancelled one, and an insert whose outcome is unknown.
    fn correct() -> (Vec<Transaction>, Data) {
        let new =
            |number, kind| Transaction { number, kind, may_commit: true, ..Default::default() };
        let order = |number: i64| Transaction {
            balance: Some((7, number)),
            order_id: Some(10 + number),
            item_ids: vec![20 + 2 * number],
            rows: Some(vec![number]),
            ..new(number, Kind::Contended)
        };
        let history = vec![
            order(0),
            order(1),
            Transaction { rows: Some(Vec::from_iter(0..READ_ROWS)), ..new(2, Kind::Read) },
            Transaction { effect_before_us: Some(100), ..new(3, Kind::Excluded) },
            Transaction { may_commit: false, error: error("57014"), ..new(4, Kind::Cancelled) },
            Transaction { error: error(OUTCOME_UNKNOWN), ..new(5, Kind::Insert) },
        ];
        let data = Data {
            orders: vec![[0, 10], [1, 11], [5, 12]],
            items: vec![[0, 20, 10], [0, 21, 10], [1, 22, 11], [1, 23, 11]],
            effects: vec![[3, 99]],
            accounts: vec![[7, 2]],
            totals: vec![[0, 2]],
            next_ids: Some([14, 24]),
            ..Default::default()
        };
        (history, data)
    }

    fn error(state: &str) -> Option<(String, String)> {
        Some((state.into(), String::new()))
    }

    #[test]
    fn each_corruption_violates_exactly_its_invariant() {
        type Corruption = fn(&mut [Transaction], &mut Data);
        let cases: [(&[usize], Corruption); 25] = [
            (&[], |_, _| {}),
            (&[], |_, data| data.orders.truncate(2)),
            (&[1], |_, data| data.effects.clear()),
            (&[1], |_, data| data.orders.push([1, 13])),
            (&[1], |_, data| data.accounts[0][1] = 3),
            (&[1], |_, data| data.totals[0][1] = 3),
            (&[1], |seen, _| seen[1].error = error(TRY_AGAIN)),
            (&[2], |seen, _| seen[1].balance = Some((7, 0))),
            (&[2], |seen, _| seen[2].rows = Some((0..9).chain(0..READ_ROWS).collect())),
            (&[3], |_, data| data.orders[1][1] = 13),
            (&[3], |_, data| data.items[3][2] = 10),
            (&[3], |seen, _| seen[1].rows = Some(vec![0])),
            (&[3], |seen, _| seen[5].error = error("23505")),
            (&[4], |_, data| data.orders.push([5, 13])),
            (&[4], |seen, _| seen[5].may_commit = false),
            (&[4], |seen, _| seen[5].error = error("42P01")),
            (&[4], |seen, _| seen[5].error = error("70100")),
            (&[], |seen, _| (seen[5].error, seen[5].role) = (error("70100"), Role::Holder)),
            (&[], |seen, _| (seen[5].error, seen[5].role) = (error("25006"), Role::Direct)),
            (&[8], |_, data| data.late.push([0, 1])),
            (&[5], |seen, _| seen[0].has_residue = true),
            (&[5], |_, data| data.next_ids = Some([9, 24])),
            (&[5], |_, data| data.next_ids = None),
            (&[6], |_, data| data.effects[0][1] = 101),
            (&[6], |_, data| data.effects.push([4, 0])),
        ];
        for (index, (expected, corrupt)) in cases.into_iter().enumerate() {
            let (mut history, mut data) = correct();
            corrupt(&mut history, &mut data);
            let found = check(&history, &data);
            let invariants = Vec::from_iter(found.iter().map(|violation| violation.invariant));
            assert_eq!(invariants, expected, "case {index}: {found:?}");
        }
    }
}

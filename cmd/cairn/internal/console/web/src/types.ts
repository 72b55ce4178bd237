// Made of the API's types by `go test ./cmd/cairn/internal/api -update`.

export interface AddedRepository {
  bytesPerSecond?: number;
  created: string;
  credentialsKey?: string;
  encrypted: boolean;
  endpoint?: string;
  etag?: string;
  hosts: string[];
  id: string;
  lockSeconds: number;
  name: string;
  new: boolean;
  problem?: string;
  readOnly?: boolean;
  recoveryPhrase?: string;
  region?: string;
  swept?: string;
  tenant?: string;
  url: string;
}

export interface Attached {
  device?: string;
  host: string;
  uri: string;
  volume: string;
}

export interface AuditEntry {
  ask: string;
  before: string;
  client?: string;
  event?: string;
  for?: string;
  from?: string;
  key?: string;
  of?: string;
  outcome: string;
  process?: string;
  repeats?: number;
  time: string;
  who: string;
  with?: string;
}

export interface AuditLine {
  ask: string;
  before: string;
  client?: string;
  event?: string;
  for?: string;
  from?: string;
  key?: string;
  node: string;
  of?: string;
  outcome: string;
  process?: string;
  repeats?: number;
  time: string;
  who: string;
  with?: string;
}

export interface AuditResult {
  lines: AuditLine[];
  missing: UnsearchedNode[];
  nextUntil?: string;
  searched: string[];
}

export interface Authentication {
  keys: KeyPrefix[];
  mode: string;
}

export interface BIRD {
  pid: number;
  restarts: number;
  why: string;
}

export interface Backup {
  base?: string;
  chunks: number;
  clusterId?: string;
  complete: boolean;
  created: string;
  damaged?: string;
  id: string;
  lockedUntil?: string;
  policy?: string;
  readBytes: number;
  settings?: VolumeSettings;
  sizeBytes: number;
  snapshot: string;
  state: string;
  tiers?: string[];
  volume: string;
  volumeId?: number;
  writtenBytes: number;
}

export interface BadBackup {
  backup: string;
  offset: number;
  why: string;
}

export interface BadBlocks {
  block: number;
  chunkId: number;
  layer: number;
  volumeId: number;
}

export interface Bucket {
  count: number;
  maxUs: number;
}

export interface CDROM {
  name: string;
  volume?: string;
}

export interface Changes {
  changedBytes: number;
  from: string;
  fromSizeBytes: number;
  nextOffset?: number;
  ranges: Range[];
  to: string;
  toSizeBytes: number;
  volume: string;
}

export interface Chunk {
  chunk: number;
  copies: ChunkCopy[];
  length: number;
  offset: number;
  state: string;
}

export interface ChunkCopy {
  filling: boolean;
  host: string;
  inSync: boolean;
  replaces?: string;
  store: string;
}

export interface ChunkWish {
  from?: string;
  index?: number;
  to?: string;
  why?: string;
}

export interface Cluster {
  cluster: string;
  clusterId?: string;
  evidence: Finding[];
  hosts: Host[];
  meta: MetaNode[];
  problems: string[];
  protection?: Protection;
  tenants: Tenant[];
  volumes: Volume[];
  work: Work[];
}

export interface Compression {
  compression: string;
}

export interface Counts {
  all: number;
  attached: number;
  degraded: number;
  healthy: number;
  logicalBytes: number;
  unavailable: number;
}

export interface DamagedBackups {
  count: number;
  kind: string;
  name: string;
  newest: string;
  replaced: boolean;
  repository: string;
  why: string;
}

export interface DeletedVM {
  cpus: number;
  deleted: string;
  disks: string[];
  id: number;
  memoryBytes: number;
  name: string;
  tenant?: string;
  until: string;
}

export interface Departure {
  failure?: string;
  obstacle?: string;
  to?: string;
  vm: string;
}

export interface DiskProblem {
  model?: string;
  path: string;
  remedy: string;
  serial?: string;
  since: string;
  store?: string;
  why: string;
}

export interface Done {
  messages: string[];
}

export interface Drive {
  checked: string;
  device: string;
  mediaErrors?: number;
  powerOnHours?: number;
  serial: string;
  state: string;
  temperatureCelsius?: number;
  wearPercent?: number;
  why?: string;
}

export interface EncryptionKey {
  fingerprint: string;
  hosts: string[];
  name: string;
  state: string;
}

export interface Event {
  outcome: string;
  seq: number;
  time: string;
  via?: string;
  what: string;
  who: string;
}

export interface Explained {
  host: string;
  reason: string;
  scores: Score[];
  steps: PlaceStep[];
  vm: string;
}

export interface Failure {
  error: {
    kind: string;
    text: string;
  };
}

export interface Finding {
  cause?: string;
  code?: string;
  means?: string;
  next?: string;
  object?: string;
  severity: string;
  since?: string;
  what: string;
}

export interface Golden {
  clones: string[];
  created: string;
  etag?: string;
  from: string;
  name: string;
  sharedWith?: string[];
  sizeBytes: number;
}

export interface GrownStore {
  fromSizeBytes: number;
  path: string;
  toSizeBytes: number;
}

export interface Heat {
  known: boolean;
  volumes: HotVolume[];
}

export interface Host {
  assignedCpus?: number;
  assignedMemoryBytes?: number;
  clockMs: number;
  controlAddr: string;
  cpus: number;
  dataAddr: string;
  diskProblems?: DiskProblem[];
  drained: boolean;
  etag?: string;
  keyTroubles?: KeyTrouble[];
  keys?: Record<string, string>;
  labels: Record<string, string>;
  lastSeenMs: number;
  maintenanceUntil?: string;
  memoryBytes: number;
  name: string;
  program: string;
  silent: boolean;
  stores: Store[];
  up: boolean;
  vmsNotIsolated?: string;
  vmsRefused?: boolean;
  vmsTrouble?: string;
  vmsUnlimited?: string;
  withoutKvm?: string;
}

export interface HostCopy {
  inSync: boolean;
  volume: string;
}

export interface HostDetail {
  assignedCpus?: number;
  assignedMemoryBytes?: number;
  attached: string[];
  clockMs: number;
  controlAddr: string;
  copies: HostCopy[];
  cpus: number;
  dataAddr: string;
  departures?: Departure[];
  diskProblems?: DiskProblem[];
  drained: boolean;
  etag?: string;
  keyTroubles?: KeyTrouble[];
  keys?: Record<string, string>;
  labels: Record<string, string>;
  lastSeenMs: number;
  maintenanceUntil?: string;
  memoryBytes: number;
  name: string;
  platform: HostPlatform;
  program: string;
  silent: boolean;
  stores: Store[];
  up: boolean;
  version?: string;
  vms: string[];
  vmsNotIsolated?: string;
  vmsRefused?: boolean;
  vmsTrouble?: string;
  vmsUnlimited?: string;
  withoutKvm?: string;
}

export interface HostDevice {
  detail?: string;
  device: string;
  model: string;
  path: string;
  serial: string;
  sizeBytes: number;
  state: string;
  store?: string;
}

export interface HostDevices {
  devices: HostDevice[];
  omitted: number;
}

export interface HostLoss {
  declared: boolean;
  host: string;
  token: string;
  volumes: LostVolume[];
}

export interface HostPlatform {
  accelerator?: string;
  bridges?: string[];
  cpuFlags?: string[];
  cpuModels?: string[];
  cpuVendor?: string;
  firmware?: string[];
  keys?: string[];
  machineTypes?: string[];
  nat: boolean;
  problem?: string;
  qemu?: string;
  qemuVersion?: string;
  reported: boolean;
  tpm: boolean;
}

export interface HostReport {
  host: string;
  network: Report | null;
  paths: PathState[];
}

export interface HostRoute {
  hops: string[];
  host: string;
  metric: number;
  owner: string;
  to: string;
}

export interface HotChunk {
  offset: number;
  readBytes: number;
  writtenBytes: number;
}

export interface HotVolume {
  chunkBytes: number;
  chunks: HotChunk[];
  sizeBytes: number;
  volume: string;
}

export interface Incident {
  began: string;
  ended?: string;
  events: Event[];
  host: string;
  tookMs: number;
}

export interface JoinToken {
  token: string;
}

export interface KeyPrefix {
  keyPrefix: string;
  name: string;
}

export interface KeyTrouble {
  key: string;
  since: string;
  why: string;
}

export interface KeyUse {
  name: string;
  origin?: boolean;
  snapshots?: string[];
  volume?: boolean;
}

export interface Leg {
  answered: boolean;
  host: string;
  networkUs: number;
  store: string;
  storeUs: number;
  timeUs: number;
}

export interface Link {
  addrs: string[];
  carrier: boolean;
  name: string;
  to: string;
  up: boolean;
}

export interface Load {
  at: number;
  cpuPercent?: number;
  memoryBytes?: number;
  memoryUsedBytes?: number;
  receivedBytesPerSecond?: number;
  seconds: number;
  sentBytesPerSecond?: number;
}

export interface LostVolume {
  action: string;
  clones: string[];
  detach: boolean;
  failure: string;
  loss: string;
  snapshots: string[];
  volume: string;
}

export interface Machines {
  all: number;
  silent: number;
  up: number;
}

export interface Me {
  backups?: string;
  cluster: string;
  may: Record<string, boolean>;
  name: string;
  node: string;
  role: string;
  signOn?: string;
  tenant?: string;
}

export interface Member {
  badBlocks: number;
  bytesPerSecond?: number;
  caughtUpPercent?: number;
  host: string;
  inSync: boolean;
  joinedBytes: number;
  leftBytes?: number;
  leftMs?: number;
  liveBytes: number;
  outSince?: string;
  state: string;
  store: string;
}

export interface MetaNode {
  addr: string;
  applied: number;
  clockMs: number;
  detail?: string;
  dir?: string;
  freeBytes: number;
  id: string;
  lastHeard?: string;
  leader: boolean;
  member: string;
  name: string;
  program: string;
  role: string;
  runsAsRoot?: string;
  state: string;
  stateHash: string;
  stateVersionInUse: number;
  stateVersionKnown: number;
  term: number;
  tiebreaker?: boolean;
  writeLatencyMs: number;
}

export interface Migration {
  from: string;
  live: boolean;
  reason: string;
  seconds: number;
  sentBytes?: number;
  stillMs: number;
  to: string;
  vm: string;
}

export interface MigrationProgress {
  bytesPerSecond: number;
  downtimeLimitMs: number;
  pass: number;
  percent: number;
  remainingBytes: number;
  sentBytes: number;
  throttlePercent: number;
  totalBytes: number;
}

export interface NIC {
  addresses: string[];
  allow?: string[];
  bandwidthBytes?: number;
  bootFile?: string;
  bridge?: string;
  closed?: number;
  dns?: string[];
  extraMACs?: string[];
  forged?: number;
  gateways?: string[];
  limited?: number;
  mac: string;
  model?: string;
  modelInUse?: string;
  mtu?: number;
  name: string;
  network?: string;
  rxBytes?: number;
  tap?: string;
  trunks?: string[];
  txBytes?: number;
  vlan?: number;
}

export interface Names {
  count: number;
  first: string[];
}

export interface Network {
  hosts: HostReport[];
  problems: string[];
  reach: reachView[];
  silent: string[];
}

export interface NetworkEvent {
  cause: string;
  node: string;
  seq: number;
  time: string;
  what: string;
}

export interface NotifyTarget {
  error?: string;
  etag?: string;
  from?: string;
  hasCredential: boolean;
  kind: string;
  lastSent?: string;
  name: string;
  privateCa: boolean;
  server: string;
  severity: string;
  state: string;
  tls?: string;
  to?: string[];
  user?: string;
}

export interface NotifyTest {
  nodes: string[];
}

export interface OpStats {
  buckets: Bucket[];
  bytes: number;
  done: number;
  failed: number;
  maxUs: number;
  meanUs: number;
  op: string;
  p50Us: number;
  p999Us: number;
  p99Us: number;
}

export interface Origin {
  layer: number;
  parting?: boolean;
  volumeId: number;
}

export interface Outcome {
  ended: string;
  failed: boolean;
  mismatch?: boolean;
  point?: string;
  reason?: string;
  task?: number;
}

export interface Overview {
  ageMs: number;
  cluster: string;
  compression: Savings;
  hosts: Machines;
  meta: Machines;
  problemCount: number;
  problems: Problem[];
  rebuild?: Work;
  space: ReplicaSpace;
  trend?: Trend;
  unknown?: boolean;
  volumes: Counts;
  withoutRecentBackup: Names;
}

export interface PathState {
  alive: boolean;
  connections: number;
  local: string;
  lossPercent?: number;
  mtu?: number;
  name: string;
  packetBytes: number;
  peer: string;
  remote: string;
  rttNs: number;
  since: string;
}

export interface PlaceMove {
  chunk?: ChunkWish;
  from?: string;
  gain?: number;
  move_bytes?: number;
  stay_bytes?: number;
  step?: string;
  to?: string;
  vm?: string;
  volume?: string;
}

export interface PlaceStep {
  chosen: boolean;
  host: string;
  impossible?: string;
  networkBytes: number;
  onceBytes: number;
  step: string;
}

export interface PlacementPolicy {
  ageMs: number;
  bytesAtOnce: number;
  bytesPerSecond: number;
  comparePeriodMs: number;
  coolAbovePercent: number;
  coolAfterMs: number;
  delayMs: number;
  migrationBandwidthBytes: number;
  movesAtOnce: number;
  order: string;
  policy: string;
  quantumMs: number;
  rebalance: string;
  rebuildMaxBytes: number;
  rebuildMinBytes: number;
  restartMs: number;
  weights: Record<string, number>;
}

export interface PointAge {
  ageSeconds: number;
  created: string;
  name: string;
}

export interface Policy {
  all: boolean;
  backupAt?: string;
  backupEverySeconds?: number;
  boot: boolean;
  drillEverySeconds?: number;
  etag?: string;
  everySeconds: number;
  formerKeep?: Record<string, number>;
  formerKeepBackups?: Record<string, number>;
  from?: string;
  fromCluster?: string;
  keep?: Record<string, number>;
  keepBackups?: Record<string, number>;
  metadata: boolean;
  missing?: string[];
  name: string;
  owner?: string;
  paused: boolean;
  repository?: string;
  state: string;
  subjects: Subject[];
  tags?: Record<string, string>;
  tenant?: string;
  verifyEverySeconds?: number;
  vms?: string[];
  volumes?: string[];
  without?: string[];
}

export interface Pool {
  byReplicas: ReplicaSpace[];
  capacityBytes: number;
  clusterId?: string;
  compresses: boolean;
  compression: Savings;
  freeBytes: number;
  indexBytes: number;
  liveBytes: number;
  liveOfDeletedBytes: number;
  liveOfNobodyBytes: number;
  liveOfVolumesBytes: number;
  logicalBytes: number;
  placedBytes: number;
  rawBytes: number;
  reclaimableBytes: number;
  retiredBytes: number;
  silentHosts: string[];
  thickBytes: number;
  usableBytes: number;
  usedBytes: number;
  usualCopies: number;
  volumes: PoolVolume[];
}

export interface PoolVolume {
  deleted: boolean;
  liveBytes: number;
  logicalBytes: number;
  name: string;
  placedBytes: number;
  tenant?: string;
}

export interface Problem {
  cause?: string;
  code?: string;
  degraded: Names;
  effectCount: number;
  effects: Finding[];
  means?: string;
  next?: string;
  object?: string;
  severity: string;
  since?: string;
  unavailable: Names;
  what: string;
}

export interface ProgramResult {
  exitStatus: number;
  signal: number;
  stderr: string;
  stdout: string;
  truncated: boolean;
}

export interface Progress {
  bytesPerSecond: number;
  doneBytes: number;
  estimatedMs: number;
  leftMs: number;
  tookMs: number;
  totalBytes: number;
  what: string;
}

export interface ProtectedVolume {
  backup?: PointAge;
  id: number;
  name: string;
  policies: string[];
  snapshot?: PointAge;
}

export interface Protection {
  damagedBackups?: DamagedBackups[];
  pausedByRestore: boolean;
  policies: Policy[];
  standbys?: Standby[];
  unprotected: string[];
  unprotectedCount: number;
  unreachableRepositories?: Record<string, string>;
  volumes: ProtectedVolume[];
}

export interface QEMU {
  command: string[];
  says: Record<string, unknown>;
}

export interface QoS {
  burstMs: number;
  bytesPerSecondMax: number;
  bytesPerSecondMin: number;
  iopsMax: number;
  iopsMin: number;
}

export interface Range {
  length: number;
  offset: number;
  zero: boolean;
}

export interface Rate {
  at: number;
  capacityBytes?: number;
  readBytesPerSecond: number;
  readP50Us?: number;
  readP99Us?: number;
  readUs: number;
  readsPerSecond: number;
  seconds: number;
  usedBytes?: number;
  writeBytesPerSecond: number;
  writeP50Us?: number;
  writeP99Us?: number;
  writeUs: number;
  writesPerSecond: number;
}

export interface Rebuild {
  began: number;
  bytesPerSecond: number;
  estimatedMs: number;
  host: string;
  leftBytes: number;
  leftMs: number;
  lost: boolean;
  percent: number;
  sentBytes: number;
  state: string;
  store: string;
  tookMs: number;
  volume: string;
}

export interface Recovered {
  loss: string;
  time: string;
  token: string;
  who: string;
}

export interface Recovery {
  chunks: number;
  clones: string[];
  copies: RecoveryReplica[];
  droppedBlocks: number;
  loss: string;
  lost: Range[];
  lostBytes: number;
  recovered: boolean;
  snapshots: string[];
  token: string;
  uncertain: Range[];
  unlikeBlocks: number;
  volume: string;
}

export interface RecoveryPoint {
  created: string;
  kind: string;
  name: string;
  sequence: number;
  state: string;
  tiers: string[];
}

export interface RecoveryReplica {
  behind: boolean;
  host: string;
  inSync: boolean;
  outSince?: string;
  reached: boolean;
  store: string;
}

export interface Replacement {
  host: string;
  id: string;
  model: string;
  path: string;
  replaced: StoreDisk;
  serial: string;
}

export interface ReplicaSpace {
  degraded: boolean;
  effectiveBytes: number;
  limitedBy: string[];
  replicas: number;
  writableBytes: number;
}

export interface Report {
  bird: BIRD;
  links: Link[];
  node: string;
  problems: string[];
  protocol: string;
  routes: Route[];
  sessions: Session[];
}

export interface Repository {
  bytesPerSecond?: number;
  created: string;
  credentialsKey?: string;
  encrypted: boolean;
  endpoint?: string;
  etag?: string;
  hosts: string[];
  id: string;
  lockSeconds: number;
  name: string;
  problem?: string;
  readOnly?: boolean;
  region?: string;
  swept?: string;
  tenant?: string;
  url: string;
}

export interface RestoredInPlace {
  backup: string;
  snapshot: string;
  undo: string;
}

export interface Resumed {
  wasPaused: boolean;
}

export interface Retention {
  minimumSeconds: number;
}

export interface Route {
  hops: string[];
  metric: number;
  owner: string;
  to: string;
}

export interface Savings {
  missingBytes: number;
  ratio: number;
  savedBytes: number;
}

export interface Score {
  host: string;
  obstacle?: string;
  refused?: string;
  sum: number;
  values: Record<string, number>;
  weights: Record<string, number>;
}

export interface Scrub {
  ageSeconds: number;
  badBlocks: number;
  blocksVerified: number;
  bytesPerSecond: number;
  percent: number;
  readBytes: number;
  recordsNotYetWrittenAnew: number;
  recordsWrittenAnew: number;
  running: boolean;
  superblocksWrittenAnew: number;
}

export interface Session {
  info: string;
  kind: string;
  name: string;
  since: string;
  state: string;
}

export interface SignOnStart {
  url: string;
}

export interface SlowRequest {
  afterUs: number;
  beforeUs: number;
  ended: string;
  fua?: boolean;
  length: number;
  offset: number;
  op: string;
  queueUs: number;
  replicas: Leg[];
  result: string;
  totalUs: number;
}

export interface Snapshot {
  clones: string[];
  created: string;
  dataLoss?: string;
  description?: string;
  etag?: string;
  holds?: string[];
  layer: number;
  name: string;
  owner?: string;
  parent?: string;
  sizeBytes: number;
  volume: string;
}

export interface Space {
  byReplicas: ReplicaSpace[];
  compression: Savings;
  rawBytes: number;
  usableBytes: number;
}

export interface Standby {
  backup?: string;
  etag?: string;
  generation: number;
  id: string;
  kind: string;
  name: string;
  omitted?: string;
  overdue: boolean;
  point?: PointAge;
  policy?: string;
  problem?: string;
  rivalCluster?: string;
  sourceCluster?: string;
  state: string;
  successor?: string;
  task?: number;
  tenant?: string;
  unprotected: boolean;
}

export interface Store {
  capacityBytes: number;
  class: string;
  drives?: Drive[];
  etag?: string;
  fillBytesPerSecond: number;
  host: string;
  id: string;
  incarnation: number;
  indexBytes?: number;
  liveBytes: number;
  missingBytes?: number;
  model: string;
  path: string;
  replacedBy?: string;
  retired: boolean;
  roomBytes?: number;
  savedBytes?: number;
  serial: string;
  state: string;
  usedBytes: number;
  watchedMs: number;
}

export interface StoreDetail {
  badBlockCount: number;
  badBlocks: BadBlocks[];
  capacityBytes: number;
  copiesLeft: number;
  drives?: Drive[];
  etag?: string;
  host: string;
  id: string;
  incarnation: number;
  kind: string;
  liveBytes: number;
  model: string;
  note: string;
  openings: number;
  path: string;
  retired: boolean;
  savedBytes?: number;
  scrub: Scrub;
  serial: string;
  sizeBytes: number;
  state: string;
  usedBytes: number;
  volumesLiveBytes: Record<string, number>;
}

export interface StoreDisk {
  host: string;
  id: string;
  model: string;
  path: string;
  serial: string;
}

export interface Subject {
  backup?: PointAge;
  backupOverdue: boolean;
  damage?: string;
  drillBlocked?: string;
  drillOverdue: boolean;
  drillTask?: number;
  kind: string;
  lastDrill?: Outcome;
  lastPassed?: string;
  lastRun?: Outcome;
  lastVerification?: Outcome;
  missedRuns: number;
  name: string;
  needsFullBackup: boolean;
  points?: RecoveryPoint[];
  runs: number;
  selected: boolean;
  snapshot?: PointAge;
  snapshotOverdue: boolean;
  state: string;
  task?: number;
  waiting?: string;
}

export interface Summary {
  ageMs: number;
  cluster: string;
  evidence: Finding[];
  hosts: Host[];
  meta: MetaNode[];
  problems: string[];
  space: Space;
  volumes: Counts;
}

export interface Swept {
  doubtfulObjects?: number;
  freedObjects: number;
  lockedObjects: number;
}

export interface Taken {
  cutMs: number;
  flushedMs: number;
  frozenVMs?: string[];
  heldMs: number;
  notFrozenVMs?: Record<string, string>;
  snapshots: string[];
}

export interface Task {
  began: string;
  cluster?: TaskView;
  command: string;
  error?: string;
  id: number;
  log: string[];
  progress?: Progress;
  result?: unknown;
  state: string;
  tookMs: number;
  what: string;
  who: string;
}

export interface TaskView {
  attempt: number;
  began: string;
  doneBytes: number;
  host?: string;
  id: number;
  kind: string;
  log: string[];
  policy?: string;
  reason?: string;
  result?: unknown;
  state: string;
  step?: string;
  tenant?: string;
  tookMs: number;
  totalBytes: number;
  what: string;
  who: string;
}

export interface Tenant {
  bytesPerSecondMax: number;
  cpuQuota: number;
  deletedBytes: number;
  encryptedWith?: string;
  etag?: string;
  iopsMax: number;
  logicalBytes: number;
  logicalQuotaBytes: number;
  memoryQuotaBytes: number;
  name: string;
  physicalBytes: number;
  physicalQuotaBytes: number;
  snapshotQuota: number;
  snapshots: number;
  storedBytes?: number;
  vmQuota: number;
  vms: number;
  volumeQuota: number;
  volumes: number;
}

export interface Text {
  text: string;
}

export interface Token {
  token: string;
}

export interface Trend {
  bytesPerDay: number;
  fullInSeconds?: number;
  observedSeconds: number;
}

export interface UnsearchedNode {
  node: string;
  reason: string;
}

export interface Upgraded {
  stateVersion: number;
}

export interface User {
  created: string;
  createdBy: string;
  etag?: string;
  id: string;
  kind: string;
  lastUsed: string;
  name: string;
  role: string;
  until: string;
}

export interface VM {
  accel?: string;
  addresses?: string[];
  boot?: string[];
  cdroms?: CDROM[];
  class?: string;
  console?: string;
  cpus: number;
  desired: string;
  disks: string[];
  display?: string;
  etag?: string;
  generationId?: string;
  hardware?: VMHardware;
  host?: string;
  lastLines?: string[];
  localReads?: number;
  log?: string;
  memoryBytes: number;
  migration?: MigrationProgress;
  name: string;
  nics?: NIC[];
  pid?: number;
  priority: number;
  profile?: string;
  qemu?: QEMU;
  reason?: string;
  restart: string;
  revision: number;
  roles?: Record<string, string>;
  sataDisks?: string[];
  staleSeed?: boolean;
  state: string;
  step?: string;
  tenant?: string;
  timezone?: string;
  transports?: Record<string, string>;
  transportsInUse?: Record<string, string>;
  why?: string;
}

export interface VMBackup {
  clusterId?: string;
  complete: boolean;
  created?: string;
  damaged?: string;
  id: string;
  manifest: boolean;
  missing?: string[];
  policy?: string;
  sizeBytes: number;
  state: string;
  vm: string;
  volumes: string[];
  writtenBytes: number;
}

export interface VMHardware {
  cpuFlags?: string;
  cpuModel?: string;
  cpuVendor?: string;
  machineType?: string;
  queues?: number;
  uuid: string;
}

export interface VMNetwork {
  bandwidthBytes?: number;
  bridge: string;
  dns?: string[];
  etag?: string;
  gateways?: string[];
  mtu?: number;
  name: string;
  ranges?: string[];
  subnets: string[];
  tenants?: string[];
  vlan: number;
}

export interface VMSnapshot {
  cpus: number;
  created: string;
  disks: string[];
  etag?: string;
  frozen: boolean;
  memoryBytes: number;
  missing?: string[];
  name: string;
  owner?: string;
  vm: string;
}

export interface Verification {
  backups: number;
  bad: BadBackup[];
  objects: number;
}

export interface Volume {
  allocatedBytes: number;
  attachedOn?: string;
  borrowed?: boolean;
  client?: string;
  closed?: boolean;
  compression?: string;
  created: string;
  dataLoss?: string;
  deleted?: string;
  encryptedWith?: string;
  epoch: number;
  etag?: string;
  failureDomain: string;
  headerAuthenticated?: boolean;
  health?: string;
  healthReason?: string;
  id: number;
  keysUnverified?: boolean;
  layersToMerge: number;
  maxWriteStallUs: number;
  members: Member[];
  name: string;
  origin?: Origin;
  partlyUnencrypted?: boolean;
  purgeAt?: string;
  qos?: QoS;
  recovered?: Recovered;
  rekeying?: boolean;
  replicas: number;
  replicasWanted?: number;
  requiredKeys?: KeyUse[];
  revision: number;
  shrunkFromBytes?: number;
  sizeBytes: number;
  snapshots: string[];
  state: string;
  tags?: Record<string, string>;
  tenant?: string;
  thick: boolean;
  undoUntil?: string;
  unencryptedSnapshots?: string[];
  unleased?: boolean;
  uri?: string;
  vms?: string[];
}

export interface VolumeQoS {
  burstMs?: number;
  bytesPerSecondMax?: number;
  bytesPerSecondMin?: number;
  iopsMax?: number;
  iopsMin?: number;
}

export interface VolumeRow {
  allocatedBytes: number;
  attachedOn?: string;
  backupDue?: boolean;
  health: string;
  healthReason?: string;
  id: number;
  lastBackup?: string;
  name: string;
  replicas: number;
  sizeBytes: number;
  tags?: Record<string, string>;
  tenant?: string;
}

export interface VolumeSettings {
  domain: string;
  encryptedWith?: string;
  qos?: VolumeQoS;
  replicas: number;
  tags?: Record<string, string>;
  tenant?: string;
  thick?: boolean;
  uncompressed?: boolean;
}

export interface VolumeStats {
  connections: number;
  inFlight: number;
  inFlightBytes: number;
  ops: OpStats[];
  volume: string;
}

export interface Without {
  attachedThere: boolean;
  copiesLeft: number;
  quorumLost?: boolean;
  stops?: string;
  strandedReason?: string;
  strandedVm?: string;
  volume: string;
}

export interface Witness {
  goes: boolean;
  heard: boolean;
  host: string;
}

export interface Work {
  bytesPerSecond: number;
  estimatedMs: number;
  leftBytes: number;
  leftMs: number;
  state: string;
  tookMs: number;
  what: string;
}

export interface reachView {
  alive: boolean;
  connections: number;
  from: string;
  packetBytes: number;
  path: string;
  rttUs: number;
  to: string;
}

// The frame: who is logged in, the tree, the page, and the tasks below.
import { LogOut, Menu, Moon, Sun, SunMoon } from "lucide-preact";
import type { ComponentType } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { act, follow, forget, get, prefetch, refresh, Refused, session } from "./api";
import { base } from "./base";
import { Notices } from "./notices";
import { Audit } from "./pages/audit";
import { Backups } from "./pages/backups";
import { DiskPage, Disks } from "./pages/disks";
import { Events } from "./pages/events";
import { Home } from "./pages/home";
import { Hosts, HostPage } from "./pages/hosts";
import { Images } from "./pages/images";
import { Login } from "./pages/login";
import { Map } from "./pages/map";
import { Networks } from "./pages/networks";
import { Nodes } from "./pages/nodes";
import { Notifications } from "./pages/notifications";
import { Policies, PolicyPage } from "./pages/policies";
import { Removed } from "./pages/removed";
import { Repositories } from "./pages/repositories";
import { Standbys } from "./pages/standbys";
import { Tenants } from "./pages/tenants";
import { Users } from "./pages/users";
import { VMs, VMPage } from "./pages/vms";
import { Volumes } from "./pages/volumes";
import { VolumePage } from "./pages/volume";
import { go, usePlace } from "./route";
import { Search } from "./search";
import { backFromProvider, finishSignOn } from "./sign-on";
import { Tasks } from "./tasks";
import { titleOf, Tree } from "./tree";
import type { Me } from "./types";
import { Link, Trouble } from "./ui";
import { Who } from "./who";

/** By the first word of a path: the list, and the page of one object. */
const pages: Record<string, [ComponentType, ComponentType<{ name: string }>?]> = {
  volumes: [Volumes, VolumePage],
  vms: [VMs, VMPage],
  images: [Images],
  networks: [Networks],
  removed: [Removed],
  policies: [Policies, PolicyPage],
  standbys: [Standbys],
  backups: [() => <Backups />, Backups],
  repositories: [Repositories],
  hosts: [Hosts, HostPage],
  disks: [Disks, DiskPage],
  nodes: [Nodes],
  map: [Map],
  notifications: [Notifications],
  users: [Users],
  tenants: [Tenants],
  events: [Events],
  audit: [Audit],
};

function Page({ place }: { place: string[] }) {
  const [kind, name] = place;
  if (!kind) return <Home />;
  const [List, One] = Object.hasOwn(pages, kind) ? pages[kind] : [];
  if (One && name) return <One key={name} name={name} />;
  if (List) return <List key={location.search} />;
  return (
    <p>
      Page not found. <Link to="/">Go to the overview</Link>
    </p>
  );
}

type Theme = "auto" | "light" | "dark";

function useTheme(): [Theme, () => void] {
  const [theme, setTheme] = useState<Theme>(() => (localStorage.getItem("theme") as Theme) ?? "auto");
  useEffect(() => {
    localStorage.setItem("theme", theme);
    if (theme === "auto") delete document.documentElement.dataset.theme;
    else document.documentElement.dataset.theme = theme;
  }, [theme]);
  return [theme, () => setTheme(({ auto: "light", light: "dark", dark: "auto" } as const)[theme])];
}

/** A cluster of `cairn up` has a number for a name. */
const clusterName = (me: Me) => (/^[0-9a-f]{16}$/.test(me.cluster) ? "cairn" : me.cluster);

/** The one-time login that a link has brought; the address forgets it at once. */
function takeLogin(): string {
  const token = /^#login=(.+)$/.exec(location.hash)?.[1] ?? "";
  if (token) history.replaceState(null, "", location.pathname);
  return decodeURIComponent(token);
}

// The overview is the slowest request of the first screen, so it does not wait for the user's role.
const sawOverview = "sawOverview";
if (localStorage.getItem(sawOverview) && !location.hash && !backFromProvider()) prefetch("/overview");

export function App() {
  const [me, setMe] = useState<Me | null>(null);
  const [asked, setAsked] = useState(false);
  const [trouble, setTrouble] = useState("");
  const [live, setLive] = useState(true);
  const [menu, setMenu] = useState(false);
  const [theme, nextTheme] = useTheme();
  const place = usePlace();

  useEffect(() => {
    session.ended = () => setMe(null);
    const token = takeLogin();
    const known = () => get<Me>("/me?maybe=true").then((m) => (m.role ? m : null));
    const first: Promise<Me | null> = token ? act<Me>("POST", "/login", { token }).then((d) => d.out!) : backFromProvider() ? finishSignOn() : known();
    first
      .catch((err: Refused) => {
        setTrouble(err.message);
        return known().catch(() => null); // the link may have been used, and the cookie be there
      })
      .then((m) => {
        setMe(m);
        if (m) setTrouble("");
      })
      .finally(() => setAsked(true));
  }, []);
  useEffect(() => (me ? follow(setLive) : undefined), [me?.name]);
  useEffect(() => localStorage.setItem(sawOverview, me?.may.overview ? "yes" : ""), [me]);
  const first = useRef(true);
  useEffect(() => {
    setMenu(false);
    if (!first.current) document.getElementById("page")?.focus({ preventScroll: true }); // readers begin there
    first.current = false;
  }, [place.join("/")]);
  useEffect(() => {
    document.title = [place[1] ?? titleOf(place[0]), me ? clusterName(me) : "cairn"].filter(Boolean).join(" · ");
  }, [place.join("/"), me]);

  if (!asked) return <p class="quiet center">Loading…</p>;
  if (!me) return <Login trouble={trouble} done={(m) => (forget(), setTrouble(""), setMe(m), refresh())} />;
  const ThemeIcon = { auto: SunMoon, light: Sun, dark: Moon }[theme];
  const themeName = `Theme: ${theme === "auto" ? "as the system" : theme}`;
  const logout = async () => {
    await act("POST", "/logout");
    forget();
    setMe(null);
    go("/");
  };
  return (
    <Who.Provider value={me}>
      <a class="skip" href="#page">
        Skip to content
      </a>
      <header class="top">
        <button type="button" class="menu plain" aria-label="Menu" aria-expanded={menu} aria-controls="tree" onClick={() => setMenu(!menu)}>
          <Menu size={20} aria-hidden="true" />
        </button>
        <Link to="/" class="home">
          <img src={`${base}/icon.svg`} alt="" width="24" height="24" /> <b>{me.tenant || clusterName(me)}</b>
        </Link>
        <Search />
        <span class="who">
          {me.name || "anonymous"} <small>{me.role}</small>
        </span>
        <button type="button" class="plain" onClick={nextTheme} title={themeName} aria-label={themeName}>
          <ThemeIcon size={18} aria-hidden="true" />
        </button>
        {me.name && (
          <button type="button" class="plain" title="Log out" aria-label="Log out" onClick={() => void logout()}>
            <LogOut size={18} aria-hidden="true" />
          </button>
        )}
      </header>
      <div class="frame">
        <nav id="tree" class={menu ? "open" : ""} aria-label="Cluster">
          <Tree place={place} />
        </nav>
        <main id="page" tabIndex={-1}>
          {!live && <Trouble text="Live updates are disconnected. This page refreshes every 10 seconds until they resume." />}
          {trouble && <Trouble text={trouble} />}
          {!me.may.createVolume && <p class="quiet">Your role has read-only access.</p>}
          <Page place={place} />
        </main>
      </div>
      <Notices />
      <Tasks />
    </Who.Provider>
  );
}

// The frame: who is logged in, the tree, the page, and the tasks below.
import { useEffect, useRef, useState } from "preact/hooks";
import { act, follow, forget, get, refresh, Refused, session } from "./api";
import { Backups } from "./pages/backups";
import { Events } from "./pages/events";
import { Home } from "./pages/home";
import { Hosts, HostPage } from "./pages/hosts";
import { Images } from "./pages/images";
import { Login } from "./pages/login";
import { Map } from "./pages/map";
import { Networks } from "./pages/networks";
import { VMs, VMPage } from "./pages/vms";
import { Removed, Volumes } from "./pages/volumes";
import { VolumePage } from "./pages/volume";
import { go, usePlace } from "./route";
import { Search } from "./search";
import { Tasks } from "./tasks";
import { Tree } from "./tree";
import type { Me } from "./types";
import { Link, Trouble } from "./ui";
import { Who } from "./who";

function Page({ place }: { place: string[] }) {
  const [kind, name] = place;
  if (!kind) return <Home />;
  if (kind === "volumes") return name ? <VolumePage key={name} name={name} /> : <Volumes />;
  if (kind === "removed") return <Removed />;
  if (kind === "backups") return <Backups />;
  if (kind === "hosts") return name ? <HostPage key={name} name={name} /> : <Hosts />;
  if (kind === "vms") return name ? <VMPage key={name} name={name} /> : <VMs />;
  if (kind === "images") return <Images />;
  if (kind === "networks") return <Networks />;
  if (kind === "map") return <Map />;
  if (kind === "events") return <Events />;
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
    const first: Promise<Me | null> = token ? act<Me>("POST", "/login", { token }).then((d) => d.out!) : known();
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
  const first = useRef(true);
  useEffect(() => {
    setMenu(false);
    if (!first.current) document.getElementById("page")?.focus({ preventScroll: true }); // readers begin there
    first.current = false;
  }, [place.join("/")]);
  useEffect(() => {
    document.title = [place[1] ?? place[0], me && clusterName(me)].filter(Boolean).join(" · ");
  }, [place.join("/"), me]);

  if (!asked) return <p class="quiet center">Loading…</p>;
  if (!me) return <Login trouble={trouble} done={(m) => (forget(), setTrouble(""), setMe(m), refresh())} />;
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
        <button type="button" class="menu" aria-expanded={menu} aria-controls="tree" onClick={() => setMenu(!menu)}>
          Menu
        </button>
        <Link to="/" class="home">
          <img src="/icon.svg" alt="" width="24" height="24" /> <b>{me.tenant || clusterName(me)}</b>
        </Link>
        <Search />
        <span class="who">
          {me.name || "anonymous"} <small>{me.role}</small>
        </span>
        <button type="button" onClick={nextTheme} title="Theme: system, light or dark">
          {{ auto: "Auto", light: "Light", dark: "Dark" }[theme]}
        </button>
        {me.name && (
          <button type="button" onClick={() => void logout()}>
            Log out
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
      <Tasks />
    </Who.Provider>
  );
}

//! Drives the console in a real browser.

use miraft_tests::{
    browser::{Browser, ENTER, TAB},
    hosts::Hosts,
    resp::{run, send_all},
};
use serde_json::Value;

use super::{MARKUP, VIEWS, address, hold, start, start_host};
use crate::servers::support::leader;

// covers: O8
#[tokio::test]
async fn the_console_follows_the_death_of_a_leader() {
    let (mut hosts, browser) = (start(3).await, Browser::start().await);
    let dead = leader(&hosts, 1).await;
    let (watched, third) = (dead % 3 + 1, (dead + 1) % 3 + 1);
    let url = format!("http://{}/", address(&hosts, watched));
    names_stay_text(&hosts, &browser, &url).await;
    every_view_fits_a_phone(&browser, &url).await;
    the_keyboard_reaches_the_views(&browser, &url).await;
    assert_eq!(browser.complaints().await, Vec::<Value>::new());

    browser.open(&url).await;
    browser.until_shown("#state", "All up").await;
    hosts.kill(dead);
    browser.until_shown("#state", "Degraded").await;
    browser.until_shown("#health .findings", &hosts.address(dead)).await;
    browser.until_shown("#health .findings", "Next:").await;
    let heir = leader(&hosts, watched).await;
    browser.until_shown(".events", "leads group 1").await;
    browser.open(&format!("{url}cluster")).await;
    browser.until_shown("#groups tbody td:nth-child(3)", &hosts.address(heir)).await;
    browser.until_shown("#groups tbody", "down").await;

    browser.open(&url).await;
    hosts.kill(third);
    browser.until_shown("#health", "Meta has no leader").await;
    browser.until_shown("#state", "Keys unavailable").await;
    [dead, third].into_iter().for_each(|host| start_host(&mut hosts, host));
    browser.until_shown("#state", "All up").await;
    hosts.kill(watched);
    browser.until_shown("body", "This machine does not answer").await;
}

async fn names_stay_text(hosts: &Hosts, browser: &Browser, url: &str) {
    let mut client = hosts.client(1).await;
    for key in [MARKUP.as_bytes(), b"bin\x00\xff\x1b[2J", &[b'k'; 1 << 20]] {
        client.call([b"SET", key, &[b'v'; 5000]]).await.unwrap();
    }
    send_all(&mut client, (0..500).map(|number| format!("SET <b>{}:{number} v", number % 3))).await;
    assert_eq!(run(&mut client, &format!("CLIENT SETNAME {}{MARKUP}", "w".repeat(80))).await, "OK");
    hold(&mut client, MARKUP, 50).await;

    browser.open(&format!("{url}keys")).await;
    for name in [MARKUP, r"bin\x00\xff\x1b[2J", "kkk... (1.0 MiB)"] {
        browser.until_shown("#large", name).await;
    }
    browser.until_shown("#prefixes", "<b>1:").await;
    let harm = "window.harm ?? document.querySelector('main script, main img, .name *')?.outerHTML ?? null";
    assert_eq!(browser.evaluate(harm).await, Value::Null);
    assert!(browser.evaluate("document.body.innerHTML.length").await.as_u64() < Some(100_000));
    browser.open(&format!("{url}slow")).await;
    browser.until_shown("main", &format!("{MARKUP}, ")).await;
    assert_eq!(browser.evaluate(harm).await, Value::Null);
}

async fn every_view_fits_a_phone(browser: &Browser, url: &str) {
    let mut backgrounds = Vec::new();
    for (width, colours) in [(360, "dark"), (1280, "light")] {
        browser.emulate(width, colours).await;
        for view in VIEWS {
            browser.open(&format!("{url}{}", view.replace("overview", ""))).await;
            let facts = "[document.querySelector('[aria-current=page]').innerText.toLowerCase(), \
                document.documentElement.scrollWidth <= innerWidth, \
                performance.getEntriesByType('resource').every(it => it.name.startsWith(location.origin))]";
            assert_eq!(
                browser.evaluate(facts).await,
                serde_json::json!([view, true, true]),
                "at {width} pixels"
            );
        }
        backgrounds.push(browser.evaluate("getComputedStyle(document.body).backgroundColor").await);
    }
    assert_ne!(backgrounds[0], backgrounds[1]);
}

async fn the_keyboard_reaches_the_views(browser: &Browser, url: &str) {
    browser.open(url).await;
    for expected in ["Skip to the content", "Miraft", "Overview", "Cluster", "Charts"] {
        browser.press(TAB).await;
        assert_eq!(browser.evaluate("document.activeElement.innerText").await, expected);
    }
    let shown = browser.evaluate("document.querySelector('footer').innerText").await;
    let has_refreshed =
        async || browser.evaluate("document.querySelector('footer').innerText").await != shown;
    miraft_tests::wait::until_true("the page refreshes", super::TIMEOUT, has_refreshed).await;
    browser.press(ENTER).await;
    browser.until_shown("[aria-current=page]", "Charts").await;
    assert!(browser.evaluate("document.querySelectorAll('.chart polyline').length").await.as_u64() > Some(6));
}

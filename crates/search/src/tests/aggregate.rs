//! Tests the steps and reducers of FT.AGGREGATE, and the fusion of FT.HYBRID.

use resp::Protocol;

use super::{Store, shown, split};
use crate::{Aggregation, Allowance, Cursor};

fn fruit() -> Store {
    Store::with("SCHEMA name TEXT colour TAG kg NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2")
        .hashes(
            "a name apple colour red kg 4 v a from north,south
        b name banana colour yellow kg 2 v b from south
        c name cherry colour red kg 10 v c
        d name date kg 1 v d
        e name elder colour red v e
        f name fig colour red kg 1 v f",
        )
}

#[test]
fn rows_are_loaded_computed_filtered_and_sorted() {
    fruit().play(
        "AGGREGATE idx `@kg:[2 4]` ==> [2 {} {}]
        AGGREGATE idx banana LOAD * ==> [1 {name=banana colour=yellow kg=2 v=b from=south}]
        AGGREGATE idx `@kg:[2 4]` LOAD 5 @__key from AS origin none ==> [2 {__key=a origin=north,south} {__key=b origin=south}]
        AGGREGATE idx * APPLY `@kg / 4` AS part FILTER `@part >= 1` ==> [2 {kg=4 part=1} {kg=10 part=2.5}]
        AGGREGATE idx * SORTBY 4 @kg ASC @name DESC LIMIT 1 2 ==> [6 {kg=1 name=date} {kg=2 name=banana}]
        AGGREGATE idx * SORTBY 2 @kg DESC MAX 2 APPLY `@kg + 1` AS kg ==> [6 {kg=11} {kg=5}]
        AGGREGATE idx `date|fig => {$weight: 2}` ADDSCORES SORTBY 2 @__score DESC APPLY `floor(@__score)` AS __score ==> [2 {__score=3} {__score=1}]
        AGGREGATE idx `*=>[KNN 3 @v $q AS d]` PARAMS 2 q e DIALECT 2 FILTER `@d > 0` LOAD 2 name d ==> [2 {d=1 name=date} {d=1 name=fig}]
        AGGREGATE idx * SORTBY 1 @from ==> Property `from` not loaded nor in schema
        AGGREGATE idx * GROUPBY 1 @colour FILTER @kg ==> Property `kg` not loaded nor in schema
        AGGREGATE idx * GROUPBY 0 REDUCE median 1 @kg ==> ERR MEDIAN is not supported",
    );
}

#[test]
fn the_order_and_the_limit_between_two_groupings_are_one_step() {
    fruit().play(
        "AGGREGATE idx * LIMIT 1 2 SORTBY 2 @name DESC ==> [6 {name=elder} {name=date}]
        AGGREGATE idx * LIMIT 1 2 DIALECT 2 SORTBY 2 @name DESC MAX 1 ==> [6 {name=elder} {name=date}]
        AGGREGATE idx * SORTBY 2 @name DESC MAX 1 LIMIT 1 2 ==> [6 {name=elder} {name=date}]
        AGGREGATE idx * LIMIT 3 1 SORTBY 2 @name DESC LIMIT 1 2 ==> [6 {name=elder} {name=date}]
        AGGREGATE idx * SORTBY 2 @kg DESC MAX 1 APPLY `@kg * 2` AS kg LIMIT 1 2 ==> [6 {kg=8} {kg=4}]
        AGGREGATE idx * LIMIT 0 1 APPLY `0 - @kg` AS less SORTBY 1 @less ==> [6 {kg=10 less=-10}]
        AGGREGATE idx * SORTBY 2 @kg DESC FILTER `@kg < 10` LIMIT 0 2 ==> [1 {kg=4}]
        AGGREGATE idx * SORTBY 2 @kg DESC LIMIT 0 2 SORTBY 1 @kg LIMIT 0 1 ==> [6 {kg=4}]
        AGGREGATE idx * GROUPBY 1 @colour REDUCE COUNT 0 AS n LIMIT 0 1 SORTBY 2 @n DESC ==> [3 {colour=red n=4}]
        AGGREGATE idx * LIMIT 0 3 GROUPBY 1 @colour REDUCE COUNT 0 AS n SORTBY 1 @n ==> [2 {colour=yellow n=1} {colour=red n=2}]",
    );
}

#[test]
fn steps_see_a_sortable_text_in_lower_case_until_it_is_loaded() {
    let mut store = Store::with(
        "SCHEMA t TEXT SORTABLE t AS alias TEXT SORTABLE t AS unf TEXT SORTABLE UNF t AS plain TEXT
         t AS tag TAG SORTABLE t AS cased TAG CASESENSITIVE SORTABLE",
    )
    .hashes("a t Öl\n b t ash\n c t Birch\n d t ASH");
    for (fields, groups) in [(["t", "alias", "tag"], 3), (["unf", "plain", "cased"], 4)] {
        for field in fields {
            let reply = store.run(&format!("AGGREGATE idx * GROUPBY 1 @{field} LIMIT 0 0"));
            assert_eq!(reply, format!("[{groups}]"), "{field}");
        }
    }
    store.play(
        "AGGREGATE idx * SORTBY 1 @t ==> [4 {t=ash} {t=ash} {t=birch} {t=öl}]
        AGGREGATE idx * FILTER `@tag == 'birch'` ==> [1 {tag=birch}]
        AGGREGATE idx * GROUPBY 0 REDUCE TOLIST 1 @t AS all ==> [1 {all=[ash birch öl]}]
        AGGREGATE idx * LOAD 1 @t SORTBY 1 @t ==> [4 {t=ASH} {t=Birch} {t=ash} {t=Öl}]
        AGGREGATE idx * LOAD * SORTBY 1 @t ==> [4 {t=ASH} {t=Birch} {t=ash} {t=Öl}]
        AGGREGATE idx * SORTBY 1 @t LOAD 1 @t ==> [4 {t=ash} {t=ASH} {t=Birch} {t=Öl}]
        AGGREGATE idx * SORTBY 1 @t LOAD * ==> [4 {t=ash} {t=ASH} {t=Birch} {t=Öl}]
        AGGREGATE idx birch LOAD 3 @t AS own SORTBY 1 @t ==> [1 {own=Birch t=birch}]
        AGGREGATE idx birch LOAD * SORTBY 1 @alias ==> [1 {t=Birch alias=birch}]
        AGGREGATE idx birch APPLY upper(@t) AS t LOAD * ==> [1 {t=BIRCH}]
        SEARCH idx * NOCONTENT SORTBY cased ==> [4 d c b a]",
    );
    let mut store = Store::with("ON JSON SCHEMA $.t AS t TEXT SORTABLE");
    store.put_json("a", r#"{"t":"Birch"}"#);
    store.play("AGGREGATE idx * SORTBY 1 @t ==> [1 {t=Birch}]");
}

#[test]
fn the_least_and_the_greatest_value_are_numbers_if_there_are_any() {
    Store::with("SCHEMA t TAG").hashes("a t x p 5\n b t x p n/a\n c t x p 100").play(
        "AGGREGATE idx * LOAD 1 @p GROUPBY 0 REDUCE MAX 1 @p AS most REDUCE MIN 1 @p AS least ==> [1 {most=100 least=5}]",
    );
}

#[test]
fn each_reducer_gives_the_same_on_any_division_of_the_slots() {
    for (reducer, expected) in [
        ("COUNT 0", "4"),
        ("COUNT_DISTINCT 1 @kg", "3"),
        ("SUM 1 @kg", "15"),
        ("AVG 1 kg", "5"),
        ("STDDEV 1 @kg", "4.58257569496"),
        ("MIN 1 @kg", "1"),
        ("MAX 1 @name", "fig"),
        ("QUANTILE 2 @kg 0.5", "4"),
        ("TOLIST 1 @colour", "[red]"),
        ("FIRST_VALUE 4 @name BY @kg DESC", "cherry"),
        ("FIRST_VALUE 1 @name", "apple"),
        ("RANDOM_SAMPLE 2 @colour 2", "[red red]"),
        ("COLLECT 11 FIELDS 2 @name @kg SORTBY 2 @kg DESC LIMIT 2 5", "[{name=fig kg=1} {name=elder}]"),
        ("COLLECT 4 FIELDS 1 @colour DISTINCT", "[{colour=red}]"),
    ] {
        let command = format!("AGGREGATE idx @colour:{{red}} GROUPBY 0 REDUCE {reducer} AS it");
        assert_eq!(fruit().run(&command), format!("[1 {{it={expected}}}]"), "{reducer}");
    }
}

#[test]
fn groups_can_be_grouped_again_and_a_list_is_in_several() {
    fruit().play(
        "AGGREGATE idx * GROUPBY 1 @colour REDUCE SUM 1 @kg ==> [3 {colour=nil __generated_aliassumkg=1} {colour=red __generated_aliassumkg=15} {colour=yellow __generated_aliassumkg=2}]
        AGGREGATE idx * GROUPBY 1 @colour REDUCE COUNT 0 AS n GROUPBY 1 @n REDUCE COUNT 0 AS m SORTBY 2 @m DESC MAX 1 ==> [2 {n=1 m=2}]
        AGGREGATE idx `@kg:[2 4]` LOAD 1 from APPLY split(@from) AS one GROUPBY 1 @one REDUCE COUNT 0 AS n ==> [2 {one=north n=1} {one=south n=2}]",
    );
}

#[test]
fn a_table_is_returned_in_pieces() {
    let aggregation =
        Aggregation::parse(&split("idx `@kg:[2 10]` SORTBY 1 @kg WITHCURSOR COUNT 2 MAXIDLE 50")).unwrap();
    assert_eq!(aggregation.cursor, Some(Cursor { count: Some(2), idle_ms_max: Some(50) }));
    let (mut store, slots) = (fruit(), topology::SlotSet::all());
    let (index, allowance) = (store.index(), || Allowance::new(&|_| false));
    let mut cx = crate::Context {
        kv: &mut store.kv,
        db: 0,
        slots: &slots,
        excluded: &[],
        now_ms: 0,
        allowance: allowance(),
    };
    let mut table =
        aggregation.finish(vec![aggregation.run(&mut cx, &index).unwrap()], &mut allowance()).unwrap();
    assert_eq!(shown(&table.take_reply(2, Protocol::Resp2)), "[3 {kg=2} {kg=4}]");
    assert!(
        shown(&table.take_reply(2, Protocol::Resp3))
            .contains("results=[{extra_attributes={kg=10} values=[]}]")
    );
    assert!(table.is_empty());
}

#[test]
fn two_rankings_are_fused_and_then_aggregated() {
    // The text ranks `b` and then `f`. The vector ranks `f`, `e` and then `d`, at the distances 0, 1 and 4.
    for (options, total, rows) in [
        (
            "KNN 2 K 2 COMBINE RRF 2 CONSTANT 0",
            3,
            "{__key=f __score=1.5} {__key=b __score=1} {__key=e __score=0.5}",
        ),
        ("COMBINE RRF 4 WINDOW 1 CONSTANT 1 YIELD_SCORE_AS s", 2, "{__key=b s=0.5} {__key=f s=0.5}"),
        (
            "RANGE 2 RADIUS 4 FILTER -@kg:[1] YIELD_SCORE_AS near COMBINE LINEAR 4 ALPHA 0 BETA 2 LOAD 2 @name @__score LIMIT 0 1",
            3,
            "{name=elder near=0.5 __score=1}",
        ),
        ("KNN 2 K 3 GROUPBY 1 @colour REDUCE COUNT 0 AS n FILTER `@n > 1`", 1, "{colour=red n=2}"),
    ] {
        let reply = fruit().run(&format!("HYBRID idx SEARCH banana|fig VSIM @v $q {options} PARAMS 2 q f"));
        assert_eq!(
            reply,
            format!("{{total_results={total} results=[{rows}] warnings=[] execution_time=0}}"),
            "{options}"
        );
    }
    fruit().play(
        "HYBRID idx SEARCH fig ==> Bad arguments for SEARCH: expected VSIM
        HYBRID idx SEARCH fig VSIM @kg $q ==> Bad arguments for VSIM: expected a VECTOR field",
    );
}

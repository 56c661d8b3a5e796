//! Tests the query language, the options and the replies of FT.SEARCH.

use resp::Protocol;

use super::{Store, split};

fn shop() -> Store {
    let schema = "SCHEMA title TEXT WEIGHT 2 SORTABLE body TEXT INDEXEMPTY code TEXT NOSTEM tags TAG INDEXMISSING INDEXEMPTY \
                  id TAG CASESENSITIVE SEPARATOR ; price NUMERIC place GEO";
    Store::with(schema).hashes(
        r"
        a title `Red running shoes` body `The shoe for runners` tags `Sport, New York` id A-1;x,y price 30 place 13.36,38.11
        b title `blue shoe` body `running in the red rain` tags sale,$5 id a-1 price -2.5 place `15.08, 37.50`
        c title `Raincoat` body `` code `running db\.users` tags `` price 100
        d title `shoes, blue and red` price 1e3",
    )
}

#[test]
fn words_phrases_and_patterns_find_their_documents() {
    let script = r#"
        * ==> a b c d
        shoe ==> a b d
        RUNS ==> a b
        running ==> a b c
        red shoes ==> a b d
        "red running" ==> a
        "running red" ==> b
        "shoes the" ==> a d
        "shoes shoe" ==>
        the ==>
        @title:(blue|raincoat) -@body:rain ==> c d
        @title|code:running ==> a c
        @code:db\.users ==> c
        @code:("db\.users") ==> c
        rain* ==> b c
        *coat | *nner* ==> a c
        %rad% ==> a b d
        %%raincots%% ==> c
        ~nothing ==> a b c d
        (red shoes) => {$slop: 1; $inorder: true} ==> a
        (red shoes) => {$slop: 1} ==> a d
        @body:"" ==> c"#;
    for dialect in ["DIALECT 1", "DIALECT 2"] {
        shop().find(dialect, script);
    }
    shop().find("DIALECT 2", "w'r?n*s' ==> a\n \"w'*oa?'\" ==> c\n 'blue shoe' ==> b\n raincoat's ==>");
    shop().find("VERBATIM", "shoes ==> a d");
    shop().find("INFIELDS 1 body", "red ==> b");
    shop().find("SLOP 0 INORDER", "blue red ==> d");
}

#[test]
fn the_dialects_differ_as_the_manual_says() {
    for (query, first, second) in [
        ("@title:blue rain", "", "b"),
        ("-blue red", "a c", "a"),
        ("raincoat | blue (red)", "b d", "b c d"),
        ("@body:rain|raincoat", "b", "b c"),
        ("@none:{x}", "", "Unknown field at offset 0 near none"),
        ("red @price:{x}", "", "Expected a TAG field at offset 4 near price"),
    ] {
        shop().find("", &format!("{query} ==> {first}"));
        shop().find("DIALECT 2", &format!("{query} ==> {second}"));
    }
}

#[test]
fn tags_numbers_and_places_find_their_documents() {
    let script = r#"
        @tags:{ new york | SALE } ==> a b
        @tags:{sport} @tags:{New\ York} ==> a
        @tags:{\$5} ==> b
        @tags:{""} ==> c
        @id:{A\-1} ==> a
        @id:{"a-1"} | @id:{x,y} ==> a b
        @tags:{s*} ==> a b
        @tags:{*ork | *al*} ==> a b
        @tags:{s\*} ==>
        -@tags:{sale} ==> a c d
        @price:[-2.5 (100] ==> a b
        @price:[(30 +inf] ==> c d
        @price:[-inf -1] | @price:[1000] ==> b d
        @price:[(30 30] ==>
        @place:[15 37 100 km] ==> b
        @place:[15 37 125 mi] ==> a b"#;
    for dialect in ["DIALECT 1", "DIALECT 2"] {
        shop().find(dialect, script);
    }
    shop().find(
        "DIALECT 2",
        "@price>=100 ==> c d\n (@price<30) ==> b\n @price!=30 ==> b c d\n ismissing(@tags) ==> d",
    );
    shop().find("FILTER price (30 inf INKEYS 3 a c none", "* ==> c");
    shop().find("GEOFILTER place 15 37 100 km", "red ==> b");
}

#[test]
fn a_parameter_is_one_value_and_never_syntax() {
    let script = "
        @price:[-$low ($high] ==> a b
        @tags:{$tag} ==> a
        @title:$word* ==> c
        @tags:{$syntax} ==>
        $syntax ==>
        $other ==> No such parameter `other`";
    shop().find("DIALECT 2 PARAMS 10 low 3 high 100 tag `new york` word RAIN syntax `sale} | *`", script);
}

#[test]
fn an_error_names_its_place_or_its_option() {
    shop().find(
        "DIALECT 2",
        r#"
        red (blue ==> Syntax error at offset 9 near the end: expected )
        red ) ==> Syntax error at offset 4 near ): expected the end of the query
        @price:[1 x] ==> Syntax error at offset 10 near x]: expected a number
        @tags:{a ==> Syntax error at offset 7 near a: expected }
        @tags:{} ==> Syntax error at offset 7 near }: expected a tag
        "red ==> Syntax error at offset 1 near red: expected a closing quote
        @place:[200 0 1 km] ==> Syntax error at offset 8 near 200 0 1 km]: expected a longitude, a latitude, a radius, and m, km, mi or ft
        @title:'' ==> Use `INDEXEMPTY` in field creation in order to ask this of the field title
        ismissing(@id) ==> Use `INDEXMISSING` in field creation in order to ask this of the field id
        red => {$colour: 1} ==> Unknown argument `COLOUR`
        @place:[WITHIN $shape] ==> ERR GEOSHAPE is not supported"#,
    );
    shop().play(
        "SEARCH other * ==> Unknown index name
        SEARCH idx * highlight ==> ERR HIGHLIGHT is not supported
        SEARCH idx * LIMIT 0 x ==> Bad arguments for LIMIT: expected an integer that is not negative
        SEARCH idx * LIMIT 1 1000000 ==> ERR the command exceeds the limit of 1000000 rows in LIMIT
        SEARCH idx * RETURN 2 a ==> Bad arguments for RETURN: expected as many arguments as its count says
        SEARCH idx * SORTBY other ==> Property `other` not loaded nor in schema",
    );
}

#[test]
#[ignore = "full: it compiles many fuzzy words"]
fn a_query_past_a_limit_names_it() {
    for (query, limit) in [
        ("(".repeat(300), "levels of nesting"),
        ("%word% ".repeat(33), "patterns"),
        ("x|".repeat(100_001), "clauses"),
    ] {
        assert!(shop().run(&format!("SEARCH idx `{query}`")).contains(limit));
    }
}

#[test]
fn replies_are_sorted_limited_and_projected() {
    let mut store = shop();
    store.play(
        "SEARCH idx * NOCONTENT SORTBY price DESC LIMIT 1 2 ==> [4 c a]
        SEARCH idx * NOCONTENT SORTBY title ==> [4 b c a d]
        SEARCH idx * RETURN 0 SORTBY tags DESC ==> [4 b a c d]
        SEARCH idx red LIMIT 0 0 ==> [3]
        SEARCH idx @price:[1000] ==> [1 d {title=shoes, blue and red price=1e3}]
        SEARCH idx raincoat RETURN 5 price AS cost none title SORTBY price WITHSORTKEYS ==> [1 c #100 {cost=100 title=Raincoat}]",
    );
    store.protocol = Protocol::Resp3;
    let reply = "{attributes=[] format=STRING results=[{id=d score=0 extra_attributes={price=1e3} values=[]}] total_results=1 warning=[]}";
    assert_eq!(store.run("SEARCH idx @price:[1000] WITHSCORES RETURN 1 price"), reply);
}

#[test]
fn scores_follow_their_formulas() {
    let mut store = Store::with("SCORE_FIELD rank SCHEMA t TEXT").hashes(
        "a t `cat dog`
        b t `cat cat cow hen ant dog`
        c t `cow` rank 0.5",
    );
    // For BM25, the rarity of `cat` is ln(1 + 1.5 / 2.5), and the mean length is 3. For TF-IDF, its rarity is log2(1 + 3 / 2), rounded down.
    store.play(
        "SEARCH idx cat WITHSCORES NOCONTENT ==> [2 a 0.5442 b 0.5044]
        SEARCH idx `cat => {$weight: 2}` WITHSCORES NOCONTENT LIMIT 0 1 ==> [2 a 1.0884]
        SEARCH idx `dog ~hen` NOCONTENT ==> [2 b a]
        SEARCH idx cat WITHSCORES NOCONTENT SCORER BM25STD.NORM ==> [2 a 1 b 0.9268]
        SEARCH idx cat WITHSCORES NOCONTENT SCORER BM25STD.TANH ==> [2 a 0.1352 b 0.1254]
        SEARCH idx cow WITHSCORES NOCONTENT SCORER TFIDF ==> [2 b 0.5 c 0.5]
        SEARCH idx `cat dog` WITHSCORES NOCONTENT SCORER TFIDF.DOCNORM ==> [2 a 1 b 0.125]
        SEARCH idx cat|hen WITHSCORES NOCONTENT SCORER DISMAX ==> [2 b 2 a 1]
        SEARCH idx * WITHSCORES NOCONTENT SCORER DOCSCORE ==> [3 a 1 b 1 c 0.5]",
    );
}

#[test]
fn json_values_are_indexed_and_returned_by_their_paths() {
    let mut store = Store::with(
        "ON JSON SCHEMA $.name AS name TEXT $.name AS exact TAG $.list[*] AS list TAG $.notes AS notes TEXT $..n AS n NUMERIC \
         $.on AS on TAG INDEXMISSING",
    );
    store.put_json("a", r#"{"name":"Ann, Bo","list":["x",null,"y"],"notes":["one two","three"],"n":1,"in":{"n":[5,6.5]},"on":true}"#);
    store
        .put_json("b", &format!(r#"{{"name":"Large","padding":"{}","n":3,"on":null}}"#, "x".repeat(100_000)));
    store.put_hash("hash", &[(b"name", b"Ann", None)], None);
    store.find(
        "DIALECT 2",
        r#"
        ann ==> a
        @exact:{ann\, bo} @list:{y} @on:{true} ==> a
        @n:[3 5] ==> a b
        @notes:(two three) ==> a
        "two three" ==>
        ismissing(@on) ==> b"#,
    );
    store.play(
        r#"SEARCH idx ann RETURN 6 list $.in $.on AS flag $.none ==> [1 a {list=x $.in={"n":[5,6.5]} flag=1}]
        SEARCH idx ann RETURN 1 n DIALECT 3 ==> [1 a {n=[1,[5,6.5]]}]
        SEARCH idx * RETURN 1 name SORTBY n DESC ==> [2 b {name=Large} a {name=Ann, Bo}]"#,
    );
    store.put_json("a", r#"{"name":"Cy"}"#);
    store.play("SEARCH idx ann ==> [0]\n SEARCH idx cy ==> [1 a {$={\"name\":\"Cy\"}}]");
}

#[test]
fn vectors_are_found_by_their_distances() {
    let mut store = Store::with(
        "ON JSON SCHEMA $.v[*] AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2 $.t AS t TAG",
    );
    for (key, vectors, tag) in
        [("a", "[0,0]", "x"), ("b", "[9,9],[2,1]", "y"), ("c", "[-3,1]", "x"), ("d", "", "x")]
    {
        store.put_json(key, &format!(r#"{{"v":[{vectors}],"t":"{tag}"}}"#));
    }
    for (command, expected) in [
        ("`*=>[KNN 2 @v $q]` RETURN 1 __v_score", "[2 b {__v_score=1} a {__v_score=2}]"),
        ("`(@t:{x})=>[KNN 9 @v $q EF_RUNTIME 5 AS d]` RETURN 1 d SORTBY d DESC", "[2 c {d=16} a {d=2}]"),
        ("`*=>[KNN 3 @v $q]=>{$YIELD_DISTANCE_AS: d}` RETURN 1 d LIMIT 2 5", "[3 c {d=16}]"),
        ("`@v:[VECTOR_RANGE 2 $q]=>{$yield_distance_as: d; $epsilon: 0.1} @t:{x}` RETURN 1 d", "[1 a {d=2}]"),
        ("`-@v:[VECTOR_RANGE 2 $q]` NOCONTENT", "[2 c d]"),
        ("`*=>[KNN 1 @t $q]`", "Expected a VECTOR field at offset 10 near t"),
        (
            "`*=>[KNN 1 @v $long]`",
            "Error parsing vector similarity query: the query vector has 3 bytes, and the index expects 2",
        ),
    ] {
        let command = format!("SEARCH idx {command} DIALECT 2 PARAMS 4 q \x01\x01 long abc");
        assert_eq!(store.run_words(&split(&command)), expected, "{command}");
    }
}

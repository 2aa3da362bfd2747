//! Tests the template engine: supported constructs behave as in Go and confd, and anything else is
//! an error with a line number.

use std::collections::BTreeMap;

use lockkeeper_template::{ConfdTemplate, TemplateEtcdKeys, TemplateValue};

const KEYS: &[(&str, &str)] = &[
    ("/address/a", "192.0.2.1"),
    ("/address/b", "192.0.2.2"),
    ("/empty", ""),
    ("/list", "x,y,z"),
    ("/service/a", "in-service"),
    ("/service/b", "draining"),
    ("/tree/one/leaf", "1"),
    ("/tree/two", "2"),
];

fn keys() -> TemplateEtcdKeys {
    KEYS.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn render(template: &str) -> Result<String, String> {
    let rendered =
        ConfdTemplate::parse(template).and_then(|t| t.render(&TemplateValue::Nil, &keys()));
    rendered.map_err(|error| error.to_string())
}

/// Templates and their expected output. Most were verified against Go's text/template with confd's
/// functions.
const GO_COMPATIBLE_CASES: &[(&str, &str)] = &[
    ("plain { text }", "plain { text }"),
    ("a {{/* nothing */}} b", "a  b"),
    ("a \n {{- /* nothing */ -}} \n b", "ab"),
    ("a \n {{- \"x\" -}} \n b", "axb"),
    ("{{\"x\"}}\n{{`\\n`}}{{\"\\n\\\"\\\\\\t\"}}", "x\n\\n\n\"\\\t"),
    ("{{1}} {{-3}} {{true}} {{false}}", "1 -3 true false"),
    ("{{\"}}\"}}", "}}"),
    ("{{getv \"/address/a\"}}", "192.0.2.1"),
    ("{{getv \"/no\" \"none\"}}{{getv \"/empty\" \"none\"}}", "none"),
    ("{{exists \"/empty\"}} {{exists \"/no\"}}", "true false"),
    ("{{(get \"/list\").Key}}={{(get \"/list\").Value}}", "/list=x,y,z"),
    (
        "{{range gets \"/service/*\"}}{{.Key}}={{.Value}} {{end}}",
        "/service/a=in-service /service/b=draining ",
    ),
    ("{{range getvs \"/service/*\"}}{{.}} {{end}}", "draining in-service "),
    ("{{range $i, $kv := gets \"/address/*\"}}{{$i}}:{{base $kv.Key}} {{end}}", "0:a 1:b "),
    ("{{range gets \"/no/*\"}}x{{else}}none{{end}}", "none"),
    ("{{range ls \"/tree\"}}{{.}} {{end}}/{{range lsdir \"/tree\"}}{{.}} {{end}}", "one two /one "),
    ("{{if exists \"/no\"}}1{{else if exists \"/list\"}}2{{else}}3{{end}}", "2"),
    ("{{if \"\"}}1{{else}}2{{end}}{{if 0}}1{{else}}2{{end}}{{if not true}}1{{end}}", "22"),
    ("{{with getv \"/list\"}}<{{.}}>{{end}}{{with \"\"}}x{{else}}none{{end}}", "<x,y,z>none"),
    ("{{$x := 1}}{{if true}}{{$x := 2}}{{$x}}{{end}}{{$x}}", "21"),
    ("{{$x := 1}}{{if true}}{{$x = 2}}{{$x}}{{end}}{{$x}}", "22"),
    ("{{\"/a/b\" | base | printf \"%s-%s\" \"x\"}}", "x-b"),
    (
        "{{printf \"%5s|%-5s|%03d|%q|%v|%t|%%\" \"a\" \"b\" 7 \"c\" 8 true}}",
        "    a|b    |007|\"c\"|8|true|%",
    ),
    ("{{print \"a\" 1 2 \"b\"}}", "a1 2b"),
    (
        "{{base \"/a/b/\"}} {{base \"/\"}} {{base \"\"}} {{dir \"/a/b\"}} {{dir \"/a\"}} {{dir \"a\"}}",
        "b / . /a / .",
    ),
    ("{{range split (getv \"/list\") \",\"}}<{{.}}>{{end}}", "<x><y><z>"),
    (
        "{{join (split \"a-b\" \"-\") \"+\"}} {{len (split \"a-b\" \"-\")}} {{len \"abc\"}}",
        "a+b 2 3",
    ),
    ("{{split \"a-b\" \"-\"}} {{index (split \"a-b\" \"-\") 1}}", "[a b] b"),
    ("{{toUpper \"a\"}}{{toLower \"B\"}} {{contains \"web-1\" \"web\"}}", "Ab true"),
    ("{{replace \"a.b.c\" \".\" \"-\" -1}} {{replace \"a.b.c\" \".\" \"-\" 1}}", "a-b-c a-b.c"),
    (
        "{{eq 1 1}} {{eq \"a\" \"b\" \"a\"}} {{ne 1 2}} {{lt 1 2}} {{ge \"a\" \"b\"}}",
        "true true true true false",
    ),
    ("{{and true \"\" 1}}|{{or \"\" \"x\" \"y\"}}|{{and 1 2}}|{{or 0 \"\"}}", "|x|2|"),
];

#[test]
fn supported_constructs_render_as_in_go() {
    for (template, expected) in GO_COMPATIBLE_CASES {
        assert_eq!(render(template).as_deref(), Ok(*expected), "{template}");
    }
}

#[test]
fn invalid_templates_and_missing_values_are_errors_with_a_line_number() {
    let errors = [
        ("x\n{{ getv \"/no\" }}", "line 2: getv: there is no key /no"),
        (
            "{{range gets \"/a/[bc]\"}}{{end}}",
            "line 1: gets: pattern \"/a/[bc]\": only the wildcards * and ? are supported",
        ),
        ("\n\n{{json \"{}\"}}", "line 3: unsupported function or keyword \"json\""),
        ("{{template \"x\"}}", "line 1: unsupported function or keyword \"template\""),
        ("{{if true}}", "line 1: this block has no {{end}}"),
        ("{{end}}", "line 1: end without if, with or range"),
        ("{{else}}", "line 1: else without if, with or range"),
        ("{{if true}}{{else}}{{else}}{{end}}", "line 1: more than one else in a block"),
        ("{{with 1}}{{else if 2}}{{end}}", "line 1: only \"else\" and \"else if\" are supported"),
        ("{{", "line 1: {{ without }}"),
        ("{{}}", "line 1: nothing between {{ and }}"),
        ("{{\"a}}", "line 1: {{ without }}"),
        ("{{\"\\x\"}}", "line 1: {{ without }}"),
        ("{{/* x }}", "line 1: unclosed comment"),
        ("{{/* x */ y}}", "line 1: a comment does not end with */}}"),
        ("{{.Key}}", "line 1: nothing has no field .Key"),
        (
            "{{range gets \"/service/*\"}}{{.Name}}{{end}}",
            "line 1: a key-value pair has no field .Name",
        ),
        ("{{$x}}", "line 1: there is no variable $x"),
        ("{{$x = 1}}", "line 1: there is no variable $x"),
        ("{{if true}}{{$x := 1}}{{end}}{{$x}}", "line 1: there is no variable $x"),
        ("{{range \"abc\"}}{{end}}", "line 1: range needs a list, but got a string"),
        ("{{\"a\" \"b\"}}", "line 1: arguments given to a value that is not a function"),
        ("{{1 | 2}}", "line 1: arguments given to a value that is not a function"),
        ("{{base}}", "line 1: wrong number of arguments for base: 0"),
        ("{{base 1}}", "line 1: base: needs a string, but got a number"),
        ("{{eq 1 \"1\"}}", "line 1: eq: cannot compare a number with a string"),
        ("{{index (split \"a\" \"-\") 1}}", "line 1: index: index 1 is out of range for length 1"),
        ("{{printf \"%x\" 1}}", "line 1: printf: unsupported format verb %x"),
        ("{{printf \"%s\" 1}}", "line 1: printf: %s cannot format a number"),
        ("{{printf \"%s\"}}", "line 1: printf: missing argument for %s"),
        ("{{printf \"\" 1}}", "line 1: printf: more arguments than the format uses"),
        ("{{(base \"a\"}}", "line 1: \"(\" without \")\""),
        ("{{base \"a\")}}", "line 1: \")\" without \"(\""),
        ("{{| base}}", "line 1: unexpected \"|\""),
        ("{{\"a\" | }}", "line 1: a value is missing"),
        ("{{1.5}}", "line 1: 1.5 is not an integer"),
        ("{{a ; b}}", "line 1: unexpected character ';'"),
        ("{{$a, $b := 1}}", "line 1: only range can declare two variables"),
        ("{{if $a, $b := 1}}{{end}}", "line 1: unsupported variable declaration for this block"),
    ];
    for (template, expected) in errors {
        assert_eq!(render(template), Err(expected.to_owned()), "{template}");
    }
}

#[test]
fn check_cmd_receives_the_staged_file_as_src() {
    let src = BTreeMap::from([("src".to_owned(), "/etc/x/.new".to_owned())]);
    let render_command = |text: &str| {
        let template = ConfdTemplate::parse(text).unwrap();
        template.render(&TemplateValue::Map(src.clone()), &TemplateEtcdKeys::default())
    };
    assert_eq!(render_command("nginx -t -c {{.src}}").unwrap(), "nginx -t -c /etc/x/.new");
    assert_eq!(render_command("x {{ .src }} {{$.src}}").unwrap(), "x /etc/x/.new /etc/x/.new");
    assert!(render_command("x {{.dest}}").is_err());
}

/// No input may make the template interpreter panic or loop forever.
#[test]
fn truncated_and_mutated_templates_do_not_panic() {
    let source =
        GO_COMPATIBLE_CASES.iter().map(|(template, _)| *template).collect::<Vec<_>>().join("\n");
    let letters: Vec<(usize, char)> = source.char_indices().collect();
    for (at, letter) in &letters {
        let _ = render(&source[..*at]);
        let _ = render(&source[*at..]);
        let _ = render(&format!("{}{}", &source[..*at], &source[at + letter.len_utf8()..]));
    }
}

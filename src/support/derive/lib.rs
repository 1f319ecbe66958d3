//! `#[derive(Codec)]`. `norn-words` re-exports and documents it.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Data, DataEnum, DeriveInput, Error, Field, Fields, Ident};

#[proc_macro_derive(Codec, attributes(codec))]
pub fn derive_codec(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    expand(&input).unwrap_or_else(Error::into_compile_error).into()
}

fn expand(input: &DeriveInput) -> syn::Result<TokenStream> {
    let name = &input.ident;
    let (put, take) = match &input.data {
        Data::Struct(data) => {
            let FieldCode { pattern, put, construct } = FieldCode::new(&data.fields)?;
            (quote! { let Self #pattern = self; #put }, quote! { Ok(Self #construct) })
        }
        Data::Enum(data) => expand_enum(name, data)?,
        Data::Union(_) => return Err(Error::new_spanned(name, "a union cannot be encoded")),
    };
    let (parameters, arguments, bounds) = input.generics.split_for_impl();
    Ok(quote! {
        #[automatically_derived]
        impl #parameters ::norn_words::Codec for #name #arguments #bounds {
            fn put(&self, out: &mut Vec<u8>) {
                #put
            }

            fn take(
                from: &mut ::norn_words::Bytes,
            ) -> ::core::result::Result<Self, ::norn_words::DecodeError> {
                #take
            }
        }
    })
}

/// The bodies of `put` and `take`.
fn expand_enum(name: &Ident, data: &DataEnum) -> syn::Result<(TokenStream, TokenStream)> {
    let mut puts = Vec::new();
    let mut takes = Vec::new();
    for (position, variant) in data.variants.iter().enumerate() {
        let variant_name = &variant.ident;
        let Ok(tag) = u8::try_from(position) else {
            return Err(Error::new_spanned(variant_name, "at most 256 variants can be encoded"));
        };
        let FieldCode { pattern, put, construct } = FieldCode::new(&variant.fields)?;
        puts.push(quote! { Self::#variant_name #pattern => { out.push(#tag); #put } });
        takes.push(quote! { #tag => Ok(Self::#variant_name #construct), });
    }
    let unknown = format!("{name} number {{}} is unknown");
    let take = quote! {
        match <u8 as ::norn_words::Codec>::take(from)? {
            #(#takes)*
            tag => Err(::norn_words::DecodeError(format!(#unknown, tag))),
        }
    };
    Ok((quote! { match self { #(#puts)* } }, take))
}

/// The code for the fields of a struct or a variant. Braces work for tuples too: `{ 0: a }`.
struct FieldCode {
    /// Binds the encoded fields.
    pattern: TokenStream,
    /// Encodes those bindings.
    put: TokenStream,
    /// Decodes the fields. Rust evaluates them in the order in which they are written.
    construct: TokenStream,
}

impl FieldCode {
    fn new(fields: &Fields) -> syn::Result<FieldCode> {
        let mut bindings = Vec::new();
        let mut puts = Vec::new();
        let mut values = Vec::new();
        for (field, member) in fields.iter().zip(fields.members()) {
            if is_skipped(field)? {
                values.push(quote! { #member: ::core::default::Default::default() });
                continue;
            }
            let binding = format_ident!("field_{}", member);
            bindings.push(quote! { #member: #binding });
            puts.push(quote! { ::norn_words::Codec::put(#binding, out); });
            values.push(quote! { #member: ::norn_words::Codec::take(from)? });
        }
        Ok(FieldCode {
            pattern: quote! { { #(#bindings,)* .. } },
            put: quote! { #(#puts)* },
            construct: quote! { { #(#values,)* } },
        })
    }
}

fn is_skipped(field: &Field) -> syn::Result<bool> {
    let Some(attribute) = field.attrs.iter().find(|attribute| attribute.path().is_ident("codec"))
    else {
        return Ok(false);
    };
    match attribute.parse_args::<Ident>()? {
        option if option == "skip" => Ok(true),
        option => Err(Error::new_spanned(option, "expected `skip`")),
    }
}
